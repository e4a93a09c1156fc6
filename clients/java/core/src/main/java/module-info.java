/** Distributed locks that notify their holder when they are lost. */
module dev.leasehold {
  requires static org.jspecify;
  requires static transitive java.sql;

  exports dev.leasehold;
}
