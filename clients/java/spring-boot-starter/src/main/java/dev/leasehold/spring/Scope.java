package dev.leasehold.spring;

/** A step that ends a block. Its failure is suppressed if the block has failed too. */
interface Scope extends AutoCloseable {
  @Override
  void close();
}
