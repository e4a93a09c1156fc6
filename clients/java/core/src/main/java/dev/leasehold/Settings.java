package dev.leasehold;

import java.io.IOException;
import java.nio.file.Path;
import java.util.concurrent.Callable;
import org.jspecify.annotations.Nullable;

/**
 * How to reach an agent, and the first request to send it.
 *
 * @param hello the {@code hello} request
 * @param storeHello that request without the client's identity, so equal for clients of one store
 * @param isMemory whether the client shares a {@link MemoryAgent}
 */
record Settings(
    String hello,
    String storeHello,
    boolean isMemory,
    @Nullable Path agent,
    @Nullable Path program,
    @Nullable Callable<Credentials> credentials,
    Runnable beforeAgentConnect) {
  /** Returns the number after which the ids of a new connection begin. */
  long newIdRange() {
    return isMemory ? MemoryAgent.newIdRange() : 0;
  }

  Transport open(long idRange) throws IOException {
    try {
      beforeAgentConnect.run();
    } catch (RuntimeException e) {
      throw new IOException("the connection to the agent cannot be prepared: " + e, e);
    }

    if (agent != null) {
      return Windows.IS_CURRENT ? new NamedPipeTransport(agent) : new SocketTransport(agent);
    }
    try {
      return isMemory ? MemoryAgent.connect(program, storeHello, idRange) : Binary.start(program);
    } catch (IOException e) {
      throw new IOException("the agent cannot be started: " + e.getMessage(), e);
    }
  }

  /** Leaves out the URL, which may contain a password. */
  @Override
  public String toString() {
    return "Settings[agent=" + agent + ", program=" + program + "]";
  }
}
