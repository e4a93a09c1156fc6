package otelleasehold

import (
	"context"
	"slices"
	"sync"

	leasehold "github.com/OWNER/leasehold/clients/go"
	"go.opentelemetry.io/otel"
	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/metric"
)

var (
	buckets          = []float64{0.0001, 0.00025, 0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 1, 5, 15, 60, 300, 900, 3600}
	expectedFailures = []string{"held", "timeout", "cancelled"}
	errorCauses      = []string{"unavailable", "config", "permission", "unsupported", "lost", "deadlock", "other"}
	lossCauses       = []string{"ended", "expired", "revoked", "store", "other"}

	granted     = label("outcome", "granted")
	confirmed   = label("answer", "released")
	unconfirmed = label("answer", "unknown")
)

type metrics struct {
	attempts, grants, failures, releases, losses, detached metric.Int64Counter
	waitTimes, holdTimes, releaseTimes                     metric.Float64Histogram

	// mu guards the totals below, from which the gauges are computed.
	mu                                sync.Mutex
	waiting, finished, granted, ended int64
	holdSeconds                       float64
}

func newMetrics(meter metric.Meter) *metrics {
	counter := func(name, text string) metric.Int64Counter {
		return checked(meter.Int64Counter(name, metric.WithDescription(text)))
	}
	histogram := func(name, text string) metric.Float64Histogram {
		return checked(meter.Float64Histogram(name,
			metric.WithDescription(text), metric.WithUnit("s"), metric.WithExplicitBucketBoundaries(buckets...)))
	}

	m := &metrics{
		attempts:     counter("leasehold.attempts", "Attempts to acquire"),
		grants:       counter("leasehold.grants", "Attempts that were granted"),
		failures:     counter("leasehold.failures", "Attempts that were not granted"),
		releases:     counter("leasehold.releases", "Holds that were released"),
		losses:       counter("leasehold.losses", "Holds that were lost"),
		detached:     counter("leasehold.detached", "Holds that were detached"),
		waitTimes:    histogram("leasehold.acquire.seconds", "From an attempt to its grant or failure"),
		holdTimes:    histogram("leasehold.hold.seconds", "From the grant to the release, loss or detach"),
		releaseTimes: histogram("leasehold.release.seconds", "From a release to its confirmation"),
	}
	m.registerGauges(meter)
	return m
}

// registerGauges reports waiting and held from this package's own totals. A counter that is added
// to would go negative if the SDK started during a hold. The callback is registered with the meter,
// since one that is passed to an instrument would not work for a second listener.
func (m *metrics) registerGauges(meter metric.Meter) {
	text := metric.WithDescription
	waiting := checked(meter.Int64ObservableUpDownCounter("leasehold.waiting", text("Attempts in progress")))
	held := checked(meter.Int64ObservableUpDownCounter("leasehold.held", text("Current holds")))
	success := checked(meter.Float64ObservableGauge("leasehold.success.ratio", text("Share of finished attempts granted")))
	meanHold := checked(meter.Float64ObservableGauge("leasehold.mean.hold.seconds", text("Mean time of finished holds"), metric.WithUnit("s")))

	// The API drops what is added before the SDK starts, so this waits for the first collection.
	startCounters := sync.OnceFunc(m.startCounters)

	checked(meter.RegisterCallback(func(_ context.Context, observer metric.Observer) error {
		startCounters()

		m.mu.Lock()
		defer m.mu.Unlock()
		observer.ObserveInt64(waiting, m.waiting)
		observer.ObserveInt64(held, m.granted-m.ended)
		if m.finished > 0 {
			observer.ObserveFloat64(success, float64(m.granted)/float64(m.finished))
		}
		observer.ObserveFloat64(meanHold, m.holdSeconds/float64(max(m.ended, 1)))
		return nil
	}, waiting, held, success, meanHold))
}

// startCounters creates each series, so that an alert sees its first increase.
func (m *metrics) startCounters() {
	ctx := context.Background()
	m.attempts.Add(ctx, 0)
	m.grants.Add(ctx, 0)
	m.detached.Add(ctx, 0)
	m.releases.Add(ctx, 0, confirmed)
	m.releases.Add(ctx, 0, unconfirmed)

	for _, cause := range slices.Concat(expectedFailures, errorCauses) {
		m.failures.Add(ctx, 0, label("cause", cause))
	}
	for _, cause := range lossCauses {
		m.losses.Add(ctx, 0, label("cause", cause))
	}
}

func checked[T any](value T, err error) T {
	if err != nil {
		otel.Handle(err)
	}
	return value
}

func label(key, value string) metric.MeasurementOption {
	return metric.WithAttributes(attribute.String(key, value))
}

func (m *metrics) onAttempt(ctx context.Context) {
	m.attempts.Add(ctx, 1)

	m.mu.Lock()
	defer m.mu.Unlock()
	m.waiting++
}

func (m *metrics) onWaitEnded(ctx context.Context, attempt leasehold.Attempt) {
	isGranted := attempt.Outcome == "granted"
	if isGranted {
		m.grants.Add(ctx, 1)
		m.waitTimes.Record(ctx, attempt.WaitTime.Seconds(), granted)
	} else {
		m.failures.Add(ctx, 1, label("cause", attempt.Outcome))
		m.waitTimes.Record(ctx, attempt.WaitTime.Seconds(), label("outcome", attempt.Outcome))
	}

	m.mu.Lock()
	defer m.mu.Unlock()
	m.waiting--
	m.finished++
	if isGranted {
		m.granted++
	}
}

func (m *metrics) onEnded(ctx context.Context, attempt leasehold.Attempt) {
	switch {
	case attempt.Outcome == "lost":
		m.losses.Add(ctx, 1, label("cause", lossCause(attempt.Reason)))
	case attempt.Outcome == "detached":
		m.detached.Add(ctx, 1)
	case attempt.ReleaseTime > 0:
		m.releases.Add(ctx, 1, confirmed)
		m.releaseTimes.Record(ctx, attempt.ReleaseTime.Seconds())
	default:
		m.releases.Add(ctx, 1, unconfirmed)
	}
	m.holdTimes.Record(ctx, attempt.HoldTime.Seconds())

	m.mu.Lock()
	defer m.mu.Unlock()
	m.ended++
	m.holdSeconds += attempt.HoldTime.Seconds()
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
