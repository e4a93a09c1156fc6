package shop

import dev.leasehold.Leasehold
import dev.leasehold.spring.CurrentLock
import dev.leasehold.spring.Locked
import java.time.Duration
import java.util.concurrent.atomic.AtomicInteger
import java.util.concurrent.atomic.AtomicIntegerArray
import kotlinx.coroutines.CompletableDeferred
import kotlinx.coroutines.Dispatchers
import kotlinx.coroutines.awaitCancellation
import kotlinx.coroutines.coroutineScope
import kotlinx.coroutines.delay
import kotlinx.coroutines.launch
import kotlinx.coroutines.withContext
import org.springframework.boot.autoconfigure.SpringBootApplication
import org.springframework.boot.runApplication
import org.springframework.stereotype.Service
import org.springframework.web.bind.annotation.GetMapping
import org.springframework.web.bind.annotation.PathVariable
import org.springframework.web.bind.annotation.RestController
import reactor.core.publisher.Flux
import reactor.core.publisher.Mono

private val inside = AtomicIntegerArray(8)
private val overlaps = AtomicInteger()
private val entered = AtomicInteger()
private val completed = AtomicInteger()

private fun enter(id: Int): Int {
  entered.incrementAndGet()
  overlaps.addAndGet(inside.getAndIncrement(id))
  return id
}

private fun leave(id: Int) {
  inside.decrementAndGet(id)
}

@Service
open class Orders(private val locks: Leasehold) {
  @Locked("order:#{#id}")
  open fun mono(id: Int): Mono<String> =
    Mono.using({ enter(id) }, { Mono.delay(Duration.ofMillis(4)) }, ::leave)
      .map { "done ${completed.incrementAndGet()}" }

  @Locked(names = ["order:#{#id}", "order:#{7 - #id}"])
  open fun flux(id: Int): Flux<String> =
    Flux.using(
        { listOf(enter(id), enter(7 - id)) },
        { Flux.just("a", "b").delayElements(Duration.ofMillis(2)) },
        { it.forEach(::leave) },
      )
      .doOnComplete { completed.addAndGet(2) }

  /** The blocking part runs on after a cancellation. */
  @Locked("order:#{#id}")
  open suspend fun suspending(id: Int): String {
    enter(id)
    try {
      delay(1)
      withContext(Dispatchers.IO) { Thread.sleep(4) }
      completed.incrementAndGet()
      return CurrentLock.hold().name()
    } finally {
      leave(id)
    }
  }

  @Locked("order:#{#id}")
  open suspend fun around(id: Int, work: suspend () -> String): String = work()

  @Locked("order:#{#id}")
  open fun blocking(id: Int) {
    enter(id)
    Thread.sleep(4)
    completed.incrementAndGet()
    leave(id)
  }

  @Locked("revoked")
  open suspend fun revoked(end: CompletableDeferred<String>) {
    try {
      withContext(Dispatchers.IO) { locks.getLock("revoked").forceUnlock() }
      awaitCancellation()
    } finally {
      end.complete("cancelled")
    }
  }
}

@RestController
@SpringBootApplication
open class Shop(private val orders: Orders, private val locks: Leasehold) {
  @GetMapping("/mono/{id}") fun mono(@PathVariable id: Int): Mono<String> = orders.mono(id)

  @GetMapping("/flux/{id}") fun flux(@PathVariable id: Int): Flux<String> = orders.flux(id)

  /** Only the first order has a nested call, which re-enters the lock. */
  @GetMapping("/suspend/{id}")
  suspend fun suspending(@PathVariable id: Int): String =
    if (id == 0) orders.around(id) { orders.suspending(id) } else orders.suspending(id)

  @GetMapping("/parallel")
  suspend fun parallel(): String =
    orders.around(1) {
      coroutineScope {
        repeat(5) {
          launch { orders.suspending(1) }
          launch(Dispatchers.IO) { orders.blocking(1) }
        }
      }
      "$overlaps overlaps"
    }

  @GetMapping("/loss")
  suspend fun loss(): String {
    val end = CompletableDeferred<String>()
    val failure = runCatching { orders.revoked(end) }.exceptionOrNull()
    return "${end.await()}, ${failure?.javaClass?.simpleName}"
  }

  @GetMapping("/held")
  suspend fun held(): String = withContext(Dispatchers.IO) { locks.list().joinToString("\n") }

  @GetMapping("/counts")
  fun counts(): String =
    "$overlaps overlaps, $completed completed, ${entered.get() - completed.get()} cancelled"
}

fun main(args: Array<String>) {
  runApplication<Shop>(*args)
}
