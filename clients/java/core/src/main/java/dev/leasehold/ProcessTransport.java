package dev.leasehold;

import java.io.IOException;
import java.util.concurrent.TimeUnit;
import org.jspecify.annotations.Nullable;

/**
 * The standard input and output of an agent that this process has started.
 *
 * <p>If the agent starts from an unpacked binary, that file stays until the agent has responded or
 * is no longer needed. macOS inspects a new executable by its path after the process has been
 * created, and may kill the process if the file is gone.
 */
record ProcessTransport(Process agent, @Nullable UnpackedBinary binary) implements Transport {
  ProcessTransport(Process agent) {
    this(agent, null);
  }

  @Override
  public int read(byte[] buffer, int offset) throws IOException {
    try {
      return agent.getInputStream().read(buffer, offset, buffer.length - offset);
    } finally {
      deleteBinary();
    }
  }

  @Override
  public void write(byte[] bytes, int length) throws IOException {
    agent.getOutputStream().write(bytes, 0, length);
    agent.getOutputStream().flush();
  }

  @Override
  public void close() {
    deleteBinary();

    try {
      agent.getOutputStream().close();
    } catch (IOException e) {
      // The agent has exited already.
    }
  }

  @Override
  public void kill() {
    agent.toHandle().destroyForcibly();
    deleteBinary();
  }

  /**
   * Deletes the unpacked binary. The agent runs on without it, and no file is left behind even if
   * this JVM is killed.
   */
  void deleteBinary() {
    if (binary != null) {
      binary.delete();
    }
  }

  @Override
  public String describeEnd() {
    try {
      if (agent.waitFor(20, TimeUnit.MILLISECONDS)) {
        return "the agent exited with code " + agent.exitValue();
      }
    } catch (InterruptedException e) {
      Thread.currentThread().interrupt();
    }
    return "the agent exited";
  }
}
