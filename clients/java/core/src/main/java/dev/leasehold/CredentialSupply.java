package dev.leasehold;

import java.util.concurrent.Callable;

/** Sends fresh credentials whenever the agent wants them, until the connection ends. */
final class CredentialSupply {
  private final Connection connection;
  private final Callable<Credentials> provider;
  private volatile String lastFailure = "";

  CredentialSupply(Connection connection, Callable<Credentials> provider) {
    this.connection = connection;
    this.provider = provider;
  }

  /** Returns at once, since the provider may block. */
  void supply() {
    connection.background.execute(
        () ->
            connection.longPoll("\"do\":\"credentials\",\"wait\":true" + fetch(), this::onAnswer));
  }

  /** Returns no fields after a failure, so that the agent keeps the last credentials. */
  private String fetch() {
    try {
      return provider.call().fields();
    } catch (Exception e) {
      if (!e.toString().equals(lastFailure)) {
        lastFailure = e.toString();
        connection.background.warn("the credential provider has failed: " + e);
      }
      return "";
    }
  }

  private void onAnswer(Message answer) {
    if (!answer.isError()) {
      supply();
    } else if (!connection.hasEnded()) {
      connection.background.warn("the agent takes no credentials: " + answer.text("message"));
    }
  }
}
