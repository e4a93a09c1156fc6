package dev.leasehold;

import java.io.IOException;

/** A byte stream to an agent. An interrupt never closes it. */
interface Transport {
  /** Blocks until there are bytes. Returns their number, or -1 at the end. */
  int read(byte[] buffer, int offset) throws IOException;

  void write(byte[] bytes, int length) throws IOException;

  /** Ends the stream, after a write that is under way. The agent then releases all its locks. */
  void close();

  /** Ends the stream without blocking, even if the agent does not respond. */
  default void kill() {
    close();
  }

  /** Says why the stream has ended. */
  String describeEnd();

  /** Notes that the client is closed, although the stream stays open for its last releases. */
  default void onClientClosed() {}
}
