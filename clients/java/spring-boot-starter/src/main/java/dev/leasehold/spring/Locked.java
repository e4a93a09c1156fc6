package dev.leasehold.spring;

import java.lang.annotation.Documented;
import java.lang.annotation.ElementType;
import java.lang.annotation.Retention;
import java.lang.annotation.RetentionPolicy;
import java.lang.annotation.Target;
import org.springframework.aot.hint.annotation.Reflective;
import org.springframework.core.annotation.AliasFor;

/**
 * Runs a bean method under a distributed lock, which is re-entrant and renewed while the method
 * runs.
 *
 * <p>The lock is released only after the surrounding transaction has completed, and a transaction
 * whose lock was lost is rolled back. A method that returns a {@code CompletableFuture} or {@code
 * CompletionStage} holds the lock until that completes. One that returns a {@code Mono} or a {@code
 * Flux} acquires it on subscription without blocking, as does a Kotlin {@code suspend} function,
 * and is cancelled by a loss. The application fails to start if the annotation cannot take effect,
 * as on a private method. Hibernate's entities from before the lock get the database's values.
 *
 * <p>Durations have Spring Boot's format, such as {@code 500ms}, {@code 10s} or {@code PT5M}. All
 * text attributes may contain <code>${property}</code> placeholders.
 *
 * @see CurrentLock
 */
@Documented
@Reflective
@Retention(RetentionPolicy.RUNTIME)
@Target({ElementType.METHOD, ElementType.ANNOTATION_TYPE})
public @interface Locked {
  /** {@return an alias for {@link #name}} */
  @AliasFor("name")
  String value() default "";

  /**
   * The name of the lock. It may contain SpEL expressions over the method's parameters, as in
   * <code>order:#{#id}</code>.
   *
   * @return a template, which is required unless there are {@link #names}
   */
  @AliasFor("value")
  String name() default "";

  /**
   * The names of several locks, instead of {@link #name}. The method runs with all of them or not
   * at all, and cannot deadlock with one that lists them in another order. An expression that
   * yields a collection or an array, as in <code>item:#{#ids}</code>, names a lock for each
   * element.
   *
   * @return templates
   */
  String[] names() default {};

  /**
   * Whether the database rejects this method's transaction if a newer holder of the lock has
   * written. Then no pause or failover can lose an update.
   *
   * <p>The method needs a read-write transaction on PostgreSQL, MySQL, MariaDB or H2 that begins
   * under the lock, and the table {@code leasehold_fence}. A stale holder rolls back with a {@code
   * LockLostException}, as does one whose connection ends before the commit. After the fence,
   * Hibernate's entities have the database's values, and its caches are bypassed. A loss that is
   * found after the commit is only logged.
   *
   * @return false to rely on the lock alone
   */
  boolean fence() default false;

  /**
   * How long to wait for the lock.
   *
   * @return a duration; by default {@code leasehold.timeout}, or zero on a {@code @Scheduled}
   *     method
   */
  String timeout() default "";

  /**
   * Whether to return without running the method if the lock is still busy at the timeout. The
   * method must return {@code void}, or a {@code Mono} or {@code Flux}, which is then empty. A
   * {@code @Scheduled} method is always skipped in that case.
   *
   * @return false to throw instead
   */
  boolean skipIfBusy() default false;

  /**
   * How long the store keeps the lock if this host dies.
   *
   * @return a duration of 400 ms to 24 h; by default {@code leasehold.ttl}, or if that is not set,
   *     30 s or a longer lease, up to the limit of the store
   */
  String ttl() default "";

  /**
   * The limit on the whole hold: how long after the grant the lock is lost, even if the method is
   * still running.
   *
   * @return a duration; by default there is no limit
   */
  String lease() default "";

  /**
   * How long after the grant the lock stays unavailable, even if the method returns earlier. It is
   * required on a {@code @Scheduled} method, where it keeps a host with a late clock from repeating
   * the job.
   *
   * @return a duration of at most 24 h; by default zero
   */
  String minHold() default "";

  /**
   * Whether to interrupt the method's thread when the lock is lost.
   *
   * @return false to let the method run on, and throw when it returns
   */
  boolean interruptOnLoss() default false;
}
