// Compatibility tests for otelleasehold.
// A change that breaks them breaks users' programs.

package dev

import (
	"slices"
	"testing"

	leasehold "github.com/OWNER/leasehold/clients/go"
	"github.com/OWNER/leasehold/clients/go/otelleasehold"
	"go.opentelemetry.io/otel/sdk/metric"
	"go.opentelemetry.io/otel/sdk/metric/metricdata"
	"go.opentelemetry.io/otel/sdk/trace"
	"go.opentelemetry.io/otel/sdk/trace/tracetest"
)

func TestCompatibilityOpenTelemetry(t *testing.T) {
	recorder := tracetest.NewSpanRecorder()
	reader := metric.NewManualReader()
	options := []otelleasehold.Option{
		otelleasehold.WithTracerProvider(trace.NewTracerProvider(trace.WithSpanProcessor(recorder))),
		otelleasehold.WithMeterProvider(metric.NewMeterProvider(metric.WithReader(reader))),
	}
	client := connect(t, "memory:", leasehold.WithListener(otelleasehold.NewListener(options...)))

	hold, err := client.Lock(t.Context(), "a")
	ok(t, err)
	ok(t, hold.Release())

	var spans []string
	describe := values("leasehold.lock.name", "leasehold.lock.kind", "leasehold.outcome")
	for _, span := range recorder.Ended() {
		spans = append(spans, span.Name()+" "+describe(span))
	}
	if !slices.Equal(spans, []string{"leasehold.acquire a mutex granted", "leasehold.hold a mutex released"}) {
		t.Errorf("got the spans %q", spans)
	}

	var collected metricdata.ResourceMetrics
	ok(t, reader.Collect(t.Context(), &collected))
	countsGrants := func(each metricdata.Metrics) bool { return each.Name == "leasehold.grants" }
	if !slices.ContainsFunc(collected.ScopeMetrics[0].Metrics, countsGrants) {
		t.Error("the metric leasehold.grants is missing")
	}
}
