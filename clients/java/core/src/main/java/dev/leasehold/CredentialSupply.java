package dev.leasehold;

import java.util.Objects;
import java.util.concurrent.Callable;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.FutureTask;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.TimeoutException;

/** Sends fresh credentials whenever the agent wants them, until the connection ends. */
final class CredentialSupply {
  private static final long PROVIDER_TIMEOUT_SECONDS = 10;

  private final Connection connection;
  private final Callable<Credentials> provider;
  private volatile String lastFailure = "";

  CredentialSupply(Connection connection, Callable<Credentials> provider) {
    this.connection = connection;
    this.provider = provider;
  }

  /** Returns at once, since the provider may block. A call that hangs does not stop later ones. */
  void supply() {
    FutureTask<String> request = new FutureTask<>(() -> Protocol.credentials(provider.call()));
    connection.background.execute(request);
    connection.background.execute(() -> connection.longPoll(await(request), this::onResponse));
  }

  /** Returns the request to send. If the provider fails, the agent keeps the last credentials. */
  private String await(FutureTask<String> request) {
    try {
      return request.get(PROVIDER_TIMEOUT_SECONDS, TimeUnit.SECONDS);
    } catch (InterruptedException e) {
      Thread.currentThread().interrupt();
      return Protocol.keepCredentials();
    } catch (ExecutionException | TimeoutException e) {
      request.cancel(true);
      warnOf(Objects.requireNonNullElse(e.getCause(), e));
      return Protocol.keepCredentials();
    }
  }

  private void warnOf(Throwable failure) {
    if (!failure.toString().equals(lastFailure)) {
      lastFailure = failure.toString();
      connection.background.warn("the credential provider has failed: " + failure);
    }
  }

  private void onResponse(Message response) {
    if (!response.isError()) {
      supply();
    } else if (!connection.hasEnded()) {
      connection.background.warn("the agent takes no credentials: " + response.text("message"));
    }
  }
}
