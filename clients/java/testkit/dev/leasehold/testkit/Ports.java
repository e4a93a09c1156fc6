package dev.leasehold.testkit;

import java.io.IOException;
import java.net.BindException;
import java.net.DatagramSocket;
import java.net.InetSocketAddress;
import java.net.Socket;
import java.util.ArrayDeque;
import java.util.Deque;
import java.util.concurrent.ThreadLocalRandom;

/** Reserves ports for the servers that tests start. Each module compiles it with its tests. */
public final class Ports {
  // The ports lie below the ephemeral range, so the system gives none of them to a connection.
  private static final int MIN_PORT = 12_000;
  private static final int MAX_PORT = 31_999;

  /** Bounds the reservations of a process, since each takes a file descriptor. */
  private static final int MAX_RESERVED = 200;

  private static final Deque<DatagramSocket> RESERVATIONS = new ArrayDeque<>();

  private Ports() {}

  /**
   * Returns a loopback port that is free, and that no other test will take.
   *
   * <p>A UDP socket with the same number reserves the port, even while its server is stopped. The
   * tests in all languages follow this convention: see {@code free_port} in {@code
   * crates/leasehold-testkit}.
   */
  public static synchronized int freePort() throws IOException {
    int port;
    do {
      port = ThreadLocalRandom.current().nextInt(MIN_PORT, MAX_PORT + 1);
    } while (!reserve(port));

    if (RESERVATIONS.size() > MAX_RESERVED) {
      RESERVATIONS.removeFirst().close();
    }
    return port;
  }

  private static boolean reserve(int port) throws IOException {
    InetSocketAddress address = new InetSocketAddress("127.0.0.1", port);
    DatagramSocket reservation = new DatagramSocket(null);

    // The probe does not listen, so it blocks no server even if a starting process inherits it.
    try (Socket probe = new Socket()) {
      reservation.bind(address);
      probe.setReuseAddress(true);
      probe.bind(address);
    } catch (BindException inUse) {
      reservation.close();
      return false;
    }

    RESERVATIONS.addLast(reservation);
    return true;
  }
}
