package dev.leasehold;

import static java.util.concurrent.TimeUnit.SECONDS;
import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import dev.leasehold.testkit.Ports;
import dev.leasehold.testkit.RedisServer;
import java.util.List;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.Future;
import java.util.concurrent.LinkedBlockingQueue;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;

class ElectionTest extends Fixture {
  private final BlockingQueue<String> events = new LinkedBlockingQueue<>();

  private Election.Registration campaign(String label) throws Exception {
    return campaign(client(), label);
  }

  private Election.Registration campaign(Leasehold locks, String label) {
    Election.Listener listener =
        new Election.Listener() {
          @Override
          public void onElected(Hold term) {
            events.add(label + " elected");
          }

          @Override
          public void onDeposed() {
            events.add(label + " deposed");
          }
        };
    return closing(locks.getElection(name, DEFAULTS.label(label)).campaign(listener));
  }

  @Test
  void aLeaderIsDeposedBeforeItsSuccessorIsElected() throws Exception {
    Leasehold observer = client();
    BlockingQueue<String> leaders = new LinkedBlockingQueue<>();
    closing(
        observer
            .getElection(name)
            .watch(leader -> leaders.add(leader.map(ClaimInfo::label).orElse(""))));
    Election.Registration first = campaign("a");
    assertThat(events.poll(LIMIT, SECONDS)).isEqualTo("a elected");
    campaign("b");
    untilWaiters(observer, 1);

    first.close();

    assertThat(events.poll(LIMIT, SECONDS)).isEqualTo("a deposed");
    assertThat(events.poll(LIMIT, SECONDS)).isEqualTo("b elected");
    until(() -> leaders.contains("b"));
    assertThat(observer.getElection(name).leader().map(ClaimInfo::label)).contains("b");
  }

  @ParameterizedTest
  @ValueSource(booleans = {false, true})
  void closingAClientDeposesItsLeaderFirst(boolean whenIdle) throws Exception {
    Leasehold first = client();
    campaign(first, "a");
    assertThat(events.poll(LIMIT, SECONDS)).isEqualTo("a elected");
    campaign("b");
    untilWaiters(first, 1);

    if (whenIdle) {
      first.closeWhenIdle();
    } else {
      first.close();
    }

    assertThat(events.poll(LIMIT, SECONDS)).isEqualTo("a deposed");
    assertThat(events.poll(LIMIT, SECONDS)).isEqualTo("b elected");
  }

  @Test
  void onlyACandidateKeepsWaitingForAStoreThatHasNeverResponded() throws Exception {
    List<String> warnings = new CopyOnWriteArrayList<>();
    closing(new Warnings(warnings::add));
    int port = Ports.freePort();
    Leasehold locks = client("redis://127.0.0.1:" + port);
    Future<Hold> candidate = spawn(locks.getElection(name)::lead);

    assertThatThrownBy(() -> locks.acquire("other")).isInstanceOf(UnavailableException.class);
    until(() -> warnings.stream().anyMatch(text -> text.contains(name + "\" keeps waiting")));
    closing(RedisServer.startOn(port));

    result(candidate).release();
  }

  @Test
  void aCandidateStandsAgainAfterALoss() throws Exception {
    campaign("a");
    assertThat(events.poll(LIMIT, SECONDS)).isEqualTo("a elected");

    client().getLock(name).forceUnlock();

    assertThat(events.poll(LIMIT, SECONDS)).isEqualTo("a deposed");
    assertThat(events.poll(LIMIT, SECONDS)).isEqualTo("a elected");
  }
}
