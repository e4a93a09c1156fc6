/** Distributed locks that notify their holder when they are lost. */
module dev.leasehold {
  requires static org.jspecify;

  exports dev.leasehold;
}
