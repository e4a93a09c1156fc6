package dev.leasehold.spring.hibernate;

import java.lang.reflect.Parameter;

/** Why the starter cannot tell whether another writer has changed something, and the remedy. */
enum Doubt {
  FILTERED(
      "%s differs from the database, perhaps only because a query has filtered it, so it keeps its"
          + " members: pass the ID, and query the members inside the locked method"),

  FILTERED_BY_HAND(
      "%s differs from the database, perhaps only because a query before the lock has filtered it:"
          + " query the members under the lock"),

  OWN_WRITE(
      "%s differs from the database, perhaps only by this request's own writes, so it keeps its old"
          + " data and an update can be lost: clear the EntityManager after such a write, pass the"
          + " ID, and load the entity inside the locked method"),

  NATIVE_QUERY(
      "%s differs from the database, perhaps only because it comes from a native query, so it keeps"
          + " its data and an update can be lost: let that query return a projection"),

  UNSUPPORTED(
      "%s was loaded before the lock and cannot be brought up to date, so an update can be lost:"
          + " clear the EntityManager, pass the ID, and load the entity inside the locked method"),

  ALWAYS_DIRTY(
      "Hibernate takes %s for modified at each flush, so it also writes entities whose lock is not"
          + " held, and an update can be lost: implement equals in the value's class"),

  DETACHED(
      "it was given a detached %s without @Version that differs from the database, so an update can"
          + " be lost: pass the ID, and load the entity inside the locked method");

  private final String template;

  Doubt(String template) {
    this.template = template;
  }

  OldData about(String subject) {
    return new OldData(
        template.formatted(subject), /* isUsed= */ this == DETACHED || this == FILTERED_BY_HAND);
  }

  /** Also names the argument without which the method would see the stored data. */
  OldData about(String subject, Parameter argument) {
    String reason =
        "its argument \"%s %s\" may lead to an entity from before the lock. %s"
            .formatted(
                argument.getType().getSimpleName(),
                argument.getName(),
                template.formatted(subject));
    return new OldData(reason, /* isUsed= */ true);
  }
}
