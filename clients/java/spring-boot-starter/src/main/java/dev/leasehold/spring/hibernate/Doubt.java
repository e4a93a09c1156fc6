package dev.leasehold.spring.hibernate;

import java.lang.reflect.Parameter;

/** Why the starter cannot tell whether another writer has changed something, and the remedy. */
enum Doubt {
  FILTERED(
      "%s differs from the database, perhaps only because a query has filtered it, so it keeps its"
          + " members: pass the ID, and query the members inside the fenced method"),

  OWN_WRITE(
      "%s differs from the database, perhaps only by this request's own writes, so it keeps its old"
          + " data and an update can be lost: clear the EntityManager after such a write, pass the"
          + " ID, and load the entity inside the fenced method"),

  NATIVE_QUERY(
      "%s differs from the database, perhaps only because it comes from a native query, so it keeps"
          + " its data and an update can be lost: let that query return a projection"),

  UNSUPPORTED(
      "%s was loaded before the fence and cannot be brought up to date, so an update can be lost:"
          + " clear the EntityManager, pass the ID, and load the entity inside the fenced method"),

  ALWAYS_DIRTY(
      "Hibernate takes %s for modified at each flush, so it also writes entities whose lock is not"
          + " held, and an update can be lost: implement equals in the value's class"),

  DETACHED(
      "it was given a detached %s, which keeps its old data, so an update can be lost: pass the ID,"
          + " and load the entity inside the fenced method");

  private final String template;

  Doubt(String template) {
    this.template = template;
  }

  String about(String subject) {
    return template.formatted(subject);
  }

  /** Also names the argument without which the method would see the stored data. */
  String about(String subject, Parameter argument) {
    return "its argument \"%s %s\" may lead to an entity from before the fence. %s"
        .formatted(argument.getType().getSimpleName(), argument.getName(), about(subject));
  }
}
