package dev.leasehold;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.io.BufferedReader;
import java.io.IOException;
import java.nio.file.Path;
import java.util.HashMap;
import java.util.HashSet;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.atomic.AtomicLong;
import org.jspecify.annotations.Nullable;

/**
 * The agent that all clients of one {@code memory:} store share, since the store is in its memory.
 * It exits with its last client.
 *
 * <p>A JVM cannot pass a listening socket to a child, so the clients share one pair of pipes. Each
 * uses its own range of ids.
 */
final class MemoryAgent {
  /** The low bits of an id count a client's requests. The bits above them identify the client. */
  private static final int ID_BITS = 40;

  private static final AtomicLong RANGES = new AtomicLong();

  /**
   * The running agents, by binary and {@code hello} request. Its monitor also guards {@code users}
   * and {@code openClients}.
   */
  private static final Map<String, MemoryAgent> RUNNING = new HashMap<>();

  /** The response to the one {@code hello}, whose id is 1. */
  final CompletableFuture<String> greeting = new CompletableFuture<>();

  final ProcessTransport process;

  private final String key;

  /**
   * The clients, by the high bits of their ids. A closed one stays here until the agent has
   * responded to the requests that free its locks.
   */
  private final Map<Long, MemoryTransport> clients = new ConcurrentHashMap<>();

  private final Object writing = new Object();

  /** The number of connections that have not ended. */
  private int users;

  /** The connections of the clients that have not been closed. */
  private final Set<MemoryTransport> openClients = new HashSet<>();

  private MemoryAgent(String key, ProcessTransport process) {
    this.key = key;
    this.process = process;
  }

  /** Returns the number after which the ids of a new connection begin. */
  static long newIdRange() {
    return RANGES.incrementAndGet() << ID_BITS;
  }

  static long lastIdOf(long range) {
    return range + (1L << ID_BITS) - 1;
  }

  /** Joins the agent that has the same binary and {@code hello}, or starts one. */
  static Transport connect(@Nullable Path program, String hello, long range) throws IOException {
    String key = program + hello;
    synchronized (RUNNING) {
      MemoryAgent agent = RUNNING.get(key);
      if (agent == null) {
        agent = new MemoryAgent(key, Binary.start(program));
        agent.start(hello);
        RUNNING.put(key, agent);
      }
      MemoryTransport client = new MemoryTransport(agent, range);
      agent.clients.put(range >> ID_BITS, client);
      agent.openClients.add(client);
      agent.users++;
      return client;
    }
  }

  private void start(String hello) {
    write(Protocol.line(1, hello));
    try {
      Threads.daemon("memory", this::runReader).start();
    } catch (Error e) {
      process.close();
      throw e;
    }
  }

  /**
   * Notes that a client is closed. After the last one, new clients get a new store, even if this
   * one still has holds that await their release.
   */
  void noteClosed(MemoryTransport client) {
    synchronized (RUNNING) {
      openClients.remove(client);
      if (openClients.isEmpty()) {
        RUNNING.remove(key, this);
      }
    }
  }

  /** Returns whether this was the last connection. Then the agent frees all locks, and exits. */
  boolean leave(MemoryTransport client) {
    synchronized (RUNNING) {
      noteClosed(client);
      if (--users > 0) {
        return false;
      }
    }
    process.close();
    return true;
  }

  void forget(long range) {
    clients.remove(range >> ID_BITS);
  }

  void write(String line) {
    byte[] bytes = (line + "\n").getBytes(UTF_8);
    synchronized (writing) {
      try {
        process.write(bytes, bytes.length);
      } catch (IOException e) {
        process.close(); // the reader reports the end
      }
    }
  }

  private void runReader() {
    try (BufferedReader lines = process.agent().inputReader(UTF_8)) {
      for (String line; (line = lines.readLine()) != null; ) {
        // Any line shows that the agent runs, and needs its file no more. Later calls do nothing.
        process.deleteBinary();
        route(line);
      }
    } catch (Throwable e) {
      process.kill();
    } finally {
      process.deleteBinary();
      synchronized (RUNNING) {
        RUNNING.remove(key, this);
      }
      clients.values().forEach(MemoryTransport::onEnd);
    }
  }

  private void route(String line) {
    Message message = Json.parse(line);
    if (message.has("warning")) {
      // It names no request. All clients have the same logger, so any of them can log it.
      clients.values().stream().findAny().ifPresent(client -> client.onMessage(line, message));
      return;
    }

    // A notification has no id of its own, but names the request of its hold or watch.
    long id = message.number(message.has("id") ? "id" : message.has("lost") ? "lost" : "watch");
    MemoryTransport client = clients.get(id >> ID_BITS);
    if (id == 1) {
      greeting.complete(line);
    } else if (client != null) {
      client.onMessage(line, message);
    }
  }
}
