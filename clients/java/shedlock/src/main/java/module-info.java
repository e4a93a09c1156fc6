/** A lock provider for ShedLock. */
module dev.leasehold.shedlock {
  requires static org.jspecify;
  requires transitive dev.leasehold;
  requires transitive net.javacrumbs.shedlock.core;

  exports dev.leasehold.shedlock;
}
