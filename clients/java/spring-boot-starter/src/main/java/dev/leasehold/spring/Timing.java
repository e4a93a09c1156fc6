package dev.leasehold.spring;

import dev.leasehold.spring.MethodFlow.Call;
import java.util.List;
import java.util.regex.Pattern;

/** When a lambda or a local class runs, compared with the {@link Locked} method that creates it. */
enum Timing {
  /** Before the lock is released. */
  DURING,
  /** It depends on code that the check cannot see. */
  UNKNOWN,
  /** On another thread, for which the method does not wait. */
  LATER;

  private static final Pattern SYNCHRONOUS =
      Pattern.compile(
          String.join(
              "|",
              ".*\\.forEach\\w*",
              "java/util/.*\\.(compute\\w*|merge|removeIf|replaceAll|sort)",
              "java/util/(Optional|stream/).*",
              "kotlinx/coroutines/\\w+\\.(withContext|withTimeout\\w*|\\w+Scope|runBlocking.*)",
              "org/springframework/(jdbc/core/|.*/(Retry|Transaction)(Template|Operations)).*"));

  private static final Pattern ASYNCHRONOUS =
      Pattern.compile(
          String.join(
              "|",
              "java/lang/Thread[.$].*",
              "java/util/Timer\\..*",
              "java/util/concurrent/\\w*(Executor|Completable|Completion|ForkJoinPool).*",
              "org/springframework/(core/task/(?!Sync)|scheduling/).*",
              "reactor/core/publisher/(Mono|Flux)\\..*"));

  private static final Pattern AWAITS_RESULT =
      Pattern.compile(".*(Future|ForkJoinTask)\\.(get|join)|reactor/.*\\.block\\w*");

  private static final Pattern MAY_WAIT =
      Pattern.compile(
          AWAITS_RESULT
              + "|java/lang/Thread\\.join|.*\\.a?wait\\w*|reactor/.*\\.to(Iterable|Stream)"
              + "|java/util/concurrent/.*\\.(acquire|close|invoke|isDone|isTerm|poll|take).*");

  /**
   * Returns the timing of a task, from what the method that creates it does with it.
   *
   * @param task its {@linkplain MethodFlow origin}
   * @param coversResult whether the lock lasts until a returned future or publisher completes
   * @param mayWait whether the locked method waits for other threads anywhere
   */
  static Timing of(String task, List<Call> calls, boolean coversResult, boolean mayWait) {
    boolean isSynchronous = false;
    boolean isStarted = false;
    boolean isUnknown = false;
    for (Call call : calls) {
      if (call.arguments().stream().noneMatch(origin -> origin.contains(task))) {
        continue;
      }
      String method = call.method();
      boolean isItself = call.arguments().contains(task);
      if (!isItself
          && (AWAITS_RESULT.matcher(method).matches() || (coversResult && call.isReturn()))) {
        return DURING;
      }
      if (call.hasReceiver() && call.arguments().get(0).equals(task)) {
        isStarted |= method.endsWith(".start");
        isSynchronous |= !method.endsWith(".<init>");
      } else if (isItself && SYNCHRONOUS.matcher(method).matches()) {
        isSynchronous = true;
      } else if (ASYNCHRONOUS.matcher(method).matches()) {
        isStarted = true;
      } else {
        isUnknown = true;
      }
    }
    if (isStarted && !isUnknown && !coversResult && !mayWait) {
      return LATER;
    }
    return isSynchronous && !isStarted && !isUnknown ? DURING : UNKNOWN;
  }

  static boolean mayWait(Call call) {
    return MAY_WAIT.matcher(call.method()).matches();
  }

  Timing orLater(Timing other) {
    return compareTo(other) >= 0 ? this : other;
  }
}
