//go:build linux && long

package main

import (
	"bufio"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"time"
)

// delay is added to each round trip, on top of the relay's own cost.
const delay = 500 * time.Microsecond

// startRelay runs the relay as another process, so that it shares no scheduler with the contenders.
func startRelay(target string) (addr string, stop func(), err error) {
	cmd := exec.Command("/proc/self/exe", "-relay", target)
	input, err := cmd.StdinPipe()
	if err != nil {
		return "", nil, err
	}
	output, err := cmd.StdoutPipe()
	if err != nil {
		return "", nil, err
	}
	if err := cmd.Start(); err != nil {
		return "", nil, err
	}
	addr, err = bufio.NewReader(output).ReadString('\n')
	return strings.TrimSpace(addr), func() { input.Close(); _ = cmd.Wait() }, err
}

// A packet is a part of a request on its way to the server.
type packet struct {
	to   net.Conn
	data []byte
	due  time.Time
}

// serveRelay prints its address, and relays until its input ends.
func serveRelay(target string) error {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return err
	}
	fmt.Println(listener.Addr())
	wire := make(chan packet, 4096)
	go deliver(wire)
	go func() {
		for client, err := listener.Accept(); err == nil; client, err = listener.Accept() {
			go forward(client, target, wire)
		}
	}()
	_, err = io.Copy(io.Discard, os.Stdin)
	return err
}

func forward(client net.Conn, target string, wire chan<- packet) {
	defer client.Close()
	server, err := net.Dial("tcp", target)
	if err != nil {
		return
	}
	defer server.Close()
	go io.Copy(client, server)
	for buffer := make([]byte, 64<<10); ; {
		n, err := client.Read(buffer)
		if err != nil {
			return
		}
		wire <- packet{server, append([]byte(nil), buffer[:n]...), time.Now().Add(delay)}
	}
}

// deliver sleeps in the kernel, since Go rounds the sleep of an idle process up to a millisecond.
func deliver(wire <-chan packet) {
	for p := range wire {
		for left := time.Until(p.due); left > 0; left = time.Until(p.due) {
			span := syscall.NsecToTimespec(int64(left))
			_ = syscall.Nanosleep(&span, nil) // the loop goes on after a signal
		}
		_, _ = p.to.Write(p.data) // forward notices a closed connection
	}
}
