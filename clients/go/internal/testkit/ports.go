package testkit

import (
	"math/rand/v2"
	"net"
	"runtime"
	"sync"
	"syscall"
)

// The ports lie below the ephemeral range, so the system gives none of them to a connection.
const (
	minPort = 12_000
	maxPort = 31_999
)

// maxReserved bounds the reservations of a process, since each takes a file descriptor.
const maxReserved = 200

var loopback = net.IPv4(127, 0, 0, 1)

var (
	reservationsMutex sync.Mutex
	reservations      []*net.UDPConn
)

// FreePort returns a loopback port that is free, and that no other test will take.
//
// A UDP socket with the same number reserves the port, even while its server is stopped. The tests in
// all languages follow this convention: see free_port in crates/leasehold-testkit.
func FreePort() int {
	for {
		port := minPort + rand.IntN(maxPort-minPort+1)
		reservation, err := net.ListenUDP("udp", &net.UDPAddr{IP: loopback, Port: port})
		if err != nil {
			continue
		}

		if isFree(port) {
			keep(reservation)
			return port
		}
		_ = reservation.Close()
	}
}

func isFree(port int) bool {
	// A process that another test is just starting would inherit the probe, and keep the port in use.
	// On other systems, ListenTCP may take this lock itself.
	if runtime.GOOS == "linux" {
		syscall.ForkLock.RLock()
		defer syscall.ForkLock.RUnlock()
	}

	probe, err := net.ListenTCP("tcp", &net.TCPAddr{IP: loopback, Port: port})
	return err == nil && probe.Close() == nil
}

func keep(reservation *net.UDPConn) {
	reservationsMutex.Lock()
	defer reservationsMutex.Unlock()

	reservations = append(reservations, reservation)
	if len(reservations) > maxReserved {
		_ = reservations[0].Close()
		reservations = reservations[1:]
	}
}
