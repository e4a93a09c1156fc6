package dev.leasehold;

import java.io.IOException;

/** A byte stream to an agent. An interrupt never closes it. */
interface Transport {
  /** Blocks until there are bytes. Returns their number, or -1 at the end. */
  int read(byte[] buffer, int offset) throws IOException;

  void write(byte[] bytes, int length) throws IOException;

  /** Ends the stream without blocking. The agent then releases all locks of this connection. */
  void close();

  /** Like {@link #close}, for an agent that does not answer. */
  default void kill() {
    close();
  }

  /** Says why the stream has ended. */
  String describeEnd();
}
