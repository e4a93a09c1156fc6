/** Distributed locks that notify their holder when they are lost. */
@SuppressWarnings("module") // those modules are built later
module dev.leasehold {
  requires static org.jspecify;
  requires static transitive java.sql;

  exports dev.leasehold;
  exports dev.leasehold.internal to
      dev.leasehold.migration,
      dev.leasehold.spring;
}
