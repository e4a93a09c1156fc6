package otelleasehold

import (
	"context"
	"sync"

	leasehold "github.com/OWNER/leasehold/clients/go"
	"go.opentelemetry.io/otel"
	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/metric"
)

var (
	buckets          = []float64{0.0001, 0.00025, 0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 1, 5, 15, 60, 300, 900, 3600}
	expectedFailures = []string{"held", "timeout", "cancelled"}
	granted          = metric.WithAttributes(attribute.String("outcome", "granted"))
)

// metrics has observable counters: each series exists from the start, and an event costs little.
type metrics struct {
	waitTimes, holdTimes, releaseTimes metric.Float64Histogram

	mu                                          sync.Mutex
	attempts, finished, grants, ended, detached int64
	holdSeconds                                 float64
	failures, releases, losses                  map[string]int64
}

func newMetrics(meter metric.Meter) *metrics {
	histogram := func(name, text string) metric.Float64Histogram {
		instrument, err := meter.Float64Histogram(name,
			metric.WithDescription(text), metric.WithUnit("s"), metric.WithExplicitBucketBoundaries(buckets...))
		handle(instrument, err)
		return instrument
	}
	m := &metrics{
		waitTimes:    histogram("leasehold.acquire.seconds", "From an attempt to its grant or failure"),
		holdTimes:    histogram("leasehold.hold.seconds", "From the grant to the release, loss or detach"),
		releaseTimes: histogram("leasehold.release.seconds", "From a release to its confirmation"),
		failures:     zeros("held", "timeout", "cancelled", "unavailable", "config", "permission", "unsupported", "lost", "other"),
		releases:     zeros("released", "unknown"),
		losses:       zeros("ended", "expired", "revoked", "store", "other"),
	}
	text := metric.WithDescription
	handle(meter.Int64ObservableCounter("leasehold.attempts", text("Attempts to acquire"), m.count(func() int64 { return m.attempts })))
	handle(meter.Int64ObservableCounter("leasehold.grants", text("Attempts that were granted"), m.count(func() int64 { return m.grants })))
	handle(meter.Int64ObservableCounter("leasehold.failures", text("Attempts that were not granted"), m.by("cause", m.failures)))
	handle(meter.Int64ObservableCounter("leasehold.releases", text("Holds that were released"), m.by("answer", m.releases)))
	handle(meter.Int64ObservableCounter("leasehold.losses", text("Holds that were lost"), m.by("cause", m.losses)))
	handle(meter.Int64ObservableCounter("leasehold.detached", text("Holds that were detached"), m.count(func() int64 { return m.detached })))
	handle(meter.Int64ObservableUpDownCounter("leasehold.waiting", text("Attempts in progress"), m.count(func() int64 { return m.attempts - m.finished })))
	handle(meter.Int64ObservableUpDownCounter("leasehold.held", text("Current holds"), m.count(func() int64 { return m.grants - m.ended })))
	handle(meter.Float64ObservableGauge("leasehold.success.ratio", text("Share of finished attempts granted"), m.value(m.successRatio)))
	handle(meter.Float64ObservableGauge("leasehold.mean.hold.seconds", text("Mean time of finished holds"), metric.WithUnit("s"), m.value(m.meanHold)))
	return m
}

func handle[T any](_ T, err error) {
	if err != nil {
		otel.Handle(err)
	}
}

func zeros(keys ...string) map[string]int64 {
	counts := map[string]int64{}
	for _, key := range keys {
		counts[key] = 0
	}
	return counts
}

func (m *metrics) count(read func() int64) metric.Int64ObservableOption {
	return metric.WithInt64Callback(func(_ context.Context, observer metric.Int64Observer) error {
		m.mu.Lock()
		defer m.mu.Unlock()
		observer.Observe(read())
		return nil
	})
}

func (m *metrics) by(label string, counts map[string]int64) metric.Int64ObservableOption {
	return metric.WithInt64Callback(func(_ context.Context, observer metric.Int64Observer) error {
		m.mu.Lock()
		defer m.mu.Unlock()
		for key, count := range counts {
			observer.Observe(count, metric.WithAttributes(attribute.String(label, key)))
		}
		return nil
	})
}

func (m *metrics) value(read func() float64) metric.Float64ObservableOption {
	return metric.WithFloat64Callback(func(_ context.Context, observer metric.Float64Observer) error {
		m.mu.Lock()
		defer m.mu.Unlock()
		observer.Observe(read())
		return nil
	})
}

func (m *metrics) successRatio() float64 {
	if m.finished == 0 {
		return 1
	}
	return float64(m.grants) / float64(m.finished)
}

func (m *metrics) meanHold() float64 { return m.holdSeconds / float64(max(m.ended, 1)) }

func (m *metrics) onAttempt() {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.attempts++
}

func (m *metrics) onWaitEnded(ctx context.Context, attempt leasehold.Attempt) {
	outcome := granted
	m.mu.Lock()
	m.finished++
	if attempt.Outcome == "granted" {
		m.grants++
	} else {
		m.failures[attempt.Outcome]++
		outcome = metric.WithAttributes(attribute.String("outcome", attempt.Outcome))
	}
	m.mu.Unlock()
	m.waitTimes.Record(ctx, attempt.WaitTime.Seconds(), outcome)
}

func (m *metrics) onEnded(ctx context.Context, attempt leasehold.Attempt) {
	m.mu.Lock()
	m.ended++
	m.holdSeconds += attempt.HoldTime.Seconds()
	switch {
	case attempt.Outcome == "lost":
		m.losses[lossCause(attempt.Reason)]++
	case attempt.Outcome == "detached":
		m.detached++
	case attempt.ReleaseTime > 0:
		m.releases["released"]++
	default:
		m.releases["unknown"]++
	}
	m.mu.Unlock()
	m.holdTimes.Record(ctx, attempt.HoldTime.Seconds())
	if attempt.ReleaseTime > 0 {
		m.releaseTimes.Record(ctx, attempt.ReleaseTime.Seconds())
	}
}

func lossCause(reason leasehold.Reason) string {
	switch reason {
	case leasehold.ReasonMaxHold:
		return "ended"
	case leasehold.ReasonExpired, leasehold.ReasonSilence, leasehold.ReasonStopped:
		return "expired"
	case leasehold.ReasonRevoked, leasehold.ReasonStore:
		return string(reason)
	}
	return "other"
}
