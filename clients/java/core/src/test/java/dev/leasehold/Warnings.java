package dev.leasehold;

import java.util.function.Consumer;
import java.util.logging.Handler;
import java.util.logging.Level;
import java.util.logging.LogRecord;
import java.util.logging.Logger;

/** Receives the warnings of all clients in this JVM, until it is closed. */
final class Warnings extends Handler implements AutoCloseable {
  /** The JDK drops a logger, with its handlers, unless something refers to it. */
  private static final Logger LOGGER = Logger.getLogger("dev.leasehold");

  private final Consumer<String> receiver;

  Warnings(Consumer<String> receiver) {
    this.receiver = receiver;
    LOGGER.addHandler(this);
  }

  @Override
  public void publish(LogRecord entry) {
    if (entry.getLevel().equals(Level.WARNING)) {
      receiver.accept(entry.getMessage());
    }
  }

  @Override
  public void flush() {}

  @Override
  public void close() {
    LOGGER.removeHandler(this);
  }
}
