package dev.leasehold;

import java.io.IOException;
import java.nio.file.Path;
import org.jspecify.annotations.Nullable;

/**
 * How to reach an agent, and what to tell it first.
 *
 * @param hello the fields of the {@code hello} request
 */
record Settings(String hello, @Nullable Path agent, @Nullable Path program) {
  Transport open() throws IOException {
    if (agent != null) {
      return Windows.IS_CURRENT ? new NamedPipeTransport(agent) : new SocketTransport(agent);
    }
    try {
      return new ProcessTransport(Binary.start(program));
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
