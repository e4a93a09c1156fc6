package shop;

import static org.assertj.core.api.Assertions.assertThat;

import org.junit.jupiter.api.Test;

/** The starter says when a method sees more members than its caller's query has loaded. */
class IgnoredFilterTest extends BillingFixture {
  @Override
  String[] properties() {
    return new String[] {"leasehold.verify=fail"};
  }

  @Test
  void onlyLoadingTheOtherMembersCausesAWarning() throws Throwable {
    shop.request(() -> {
      customerWithDueInvoices();

      fencedById(() -> assertThat(customer().charged).isZero());
      fencedById(() -> assertThat(customerWithDueInvoices().invoices).hasSize(1));
      assertThat(app.warnings()).isEmpty();

      fencedById(() -> assertThat(customer().invoices).hasSize(3));
      fencedById(() -> assertThat(customer().invoices).hasSize(3));
    });

    assertThat(app.warnings()).singleElement().asString().contains("all members", "invoices");
  }
}
