package dev

// The tests of otelleasehold are here, so that its users do not inherit a dependency on the SDK.

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"regexp"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	leasehold "github.com/OWNER/leasehold/clients/go"
	"github.com/OWNER/leasehold/clients/go/internal/testkit"
	"github.com/OWNER/leasehold/clients/go/otelleasehold"
	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/codes"
	"go.opentelemetry.io/otel/sdk/metric"
	"go.opentelemetry.io/otel/sdk/metric/metricdata"
	sdktrace "go.opentelemetry.io/otel/sdk/trace"
	"go.opentelemetry.io/otel/sdk/trace/tracetest"
	"go.opentelemetry.io/otel/trace"
)

// A backend is the SDK with a client that reports to it.
type backend struct {
	*leasehold.Client
	t        *testing.T
	tracer   trace.Tracer
	recorder *tracetest.SpanRecorder
	reader   metric.Reader
}

func newBackend(t *testing.T, reader metric.Reader, processors ...sdktrace.SpanProcessor) *backend {
	t.Parallel()
	recorder := tracetest.NewSpanRecorder()
	tracers := sdktrace.NewTracerProvider(sdktrace.WithSpanProcessor(recorder))
	for _, processor := range processors {
		tracers.RegisterSpanProcessor(processor)
	}
	listener := otelleasehold.NewListener(otelleasehold.WithTracerProvider(tracers),
		otelleasehold.WithMeterProvider(metric.NewMeterProvider(metric.WithReader(reader))))
	client := connect(t, testkit.NewRedis(t).URL(), leasehold.WithListener(listener))
	return &backend{client, t, tracers.Tracer("test"), recorder, reader}
}

func (b *backend) work(ctx context.Context, _ *leasehold.Hold) error {
	_, span := b.tracer.Start(ctx, "work")
	span.End()
	return nil
}

// want compares one value of each span with this name.
func (b *backend) want(name string, value func(sdktrace.ReadOnlySpan) string, want ...string) {
	b.t.Helper()
	var got []string
	for _, span := range b.recorder.Ended() {
		if span.Name() == name {
			got = append(got, value(span))
		}
	}
	if !slices.Equal(got, want) {
		b.t.Fatalf("%s: got %q, want %q", name, got, want)
	}
}

func (b *backend) parent(child sdktrace.ReadOnlySpan) string {
	for _, span := range b.recorder.Started() {
		if span.SpanContext().SpanID() == child.Parent().SpanID() {
			return span.Name()
		}
	}
	return ""
}

// values joins the attributes of a span that have these keys.
func values(keys ...attribute.Key) func(sdktrace.ReadOnlySpan) string {
	return func(span sdktrace.ReadOnlySpan) string {
		var found []string
		all := attribute.NewSet(span.Attributes()...)
		for _, key := range keys {
			if value, ok := all.Value(key); ok {
				found = append(found, fmt.Sprint(value.AsInterface()))
			}
		}
		return strings.Join(found, " ")
	}
}

var outcome = values("leasehold.outcome", "error.type")

// wantMetrics compares some series, and a histogram by its count. It returns the names for Prometheus.
func (b *backend) wantMetrics(want map[string]float64) []string {
	b.t.Helper()
	var collected metricdata.ResourceMetrics
	ok(b.t, b.reader.Collect(b.t.Context(), &collected))
	got, names := map[string]float64{}, map[string]bool{}
	for _, each := range collected.ScopeMetrics[0].Metrics {
		name := strings.ReplaceAll(strings.TrimPrefix(each.Name, "leasehold."), ".", "_")
		add := func(labels attribute.Set, value float64) {
			got[strings.TrimSpace(name+" "+labels.Encoded(attribute.DefaultEncoder()))], names[name] = value, true
		}
		switch data := each.Data.(type) {
		case metricdata.Sum[int64]:
			if data.IsMonotonic {
				name += "_total"
			}
			for _, point := range data.DataPoints {
				add(point.Attributes, float64(point.Value))
			}
		case metricdata.Gauge[float64]:
			add(data.DataPoints[0].Attributes, data.DataPoints[0].Value)
		case metricdata.Histogram[float64]:
			for _, point := range data.DataPoints {
				add(point.Attributes, float64(point.Count))
			}
		}
	}
	for series, value := range want {
		if found, exists := got[series]; !exists || found != value {
			b.t.Fatalf("want %s = %v in %v", series, value, got)
		}
	}
	return slices.Sorted(maps.Keys(names))
}

func wantMetricsOfTheManual(t *testing.T, got []string) {
	t.Helper()
	_, section, _ := strings.Cut(read(t, "../../../docs/operations/telemetry.md"), "## Metrics")
	section, _, _ = strings.Cut(section, "###")
	var want []string
	for _, match := range regexp.MustCompile("`leasehold_(\\w+)`").FindAllStringSubmatch(section, -1) {
		want = append(want, match[1])
	}
	if slices.Sort(want); !slices.Equal(got, want) {
		t.Fatalf("got the metrics %q, want %q", got, want)
	}
}

func wantError(t *testing.T, got, want error) {
	t.Helper()
	if !errors.Is(got, want) {
		t.Fatalf("got the error %v, want %v", got, want)
	}
}

func TestTheWaitAndTheHoldAreChildrenOfTheCaller(t *testing.T) {
	b := newBackend(t, metric.NewManualReader())
	ctx, _ := b.tracer.Start(t.Context(), "request")

	hold, err := b.Lock(ctx, "order")
	ok(t, err)
	ok(t, b.work(hold.Context(), hold))
	ok(t, hold.Do(ctx, b.work))

	b.want("work", b.parent, "leasehold.hold", "leasehold.hold")
	for name, result := range map[string]string{"leasehold.acquire": "granted", "leasehold.hold": "released"} {
		b.want(name, b.parent, "request")
		b.want(name, outcome, result)
		b.want(name, values("leasehold.lock.name", "leasehold.lock.kind", "leasehold.token"), fmt.Sprint("order mutex ", hold.Token()))
	}
}

func TestAGrantATimeoutAndALossHaveTheMetricsOfTheManual(t *testing.T) {
	b, ctx := newBackend(t, metric.NewManualReader()), t.Context()
	if slices.Contains(b.wantMetrics(map[string]float64{"losses_total cause=revoked": 0}), "success_ratio") {
		t.Fatal("a client without acquires exports a success ratio")
	}

	ok(t, b.Do(ctx, "order", b.work))
	hold, err := b.Lock(ctx, "order")
	ok(t, err)
	wantError(t, b.Do(ctx, "order", b.work, leasehold.WithTimeout(50*time.Millisecond)), leasehold.ErrBusy)
	wantError(t, b.Do(ctx, "order", b.work, leasehold.WithTimeout(0)), leasehold.ErrBusy)
	wantError(t, b.Do(ctx, "", b.work), leasehold.ErrInvalid)
	_, err = b.Revoke(ctx, "order")
	ok(t, err)
	testkit.Until(t, "the loss ends the span", func() bool { return len(b.recorder.Ended()) == len(b.recorder.Started()) })
	wantError(t, context.Cause(hold.Context()), leasehold.ErrLost)
	wantError(t, hold.Release(), leasehold.ErrLost)

	b.want("leasehold.acquire", outcome, "granted", "granted", "timeout", "held", "config config")
	b.want("leasehold.hold", values("leasehold.outcome", "leasehold.loss.reason"), "released", "lost revoked")
	status := func(span sdktrace.ReadOnlySpan) string { return span.Status().Code.String() }
	b.want("leasehold.hold", status, codes.Unset.String(), codes.Error.String())
	wantMetricsOfTheManual(t, b.wantMetrics(map[string]float64{
		"attempts_total": 5, "grants_total": 2, "waiting": 0, "held": 0, "success_ratio": 0.4,
		"failures_total cause=timeout": 1, "failures_total cause=held": 1,
		"releases_total answer=released": 1, "losses_total cause=revoked": 1,
		"acquire_seconds outcome=granted": 2, "hold_seconds": 2, "release_seconds": 1,
	}))
}

func TestEachKindSurvivesDetachAndResume(t *testing.T) {
	b, ctx := newBackend(t, metric.NewManualReader()), t.Context()
	var ticket string
	passOn := func(hold *leasehold.Hold, err error) {
		ok(t, err)
		ticket, err = hold.Detach(ctx, time.Minute)
		ok(t, errors.Join(err, hold.Release()))
		hold, err = b.Resume(ctx, ticket)
		ok(t, err)
		ok(t, hold.Do(ctx, b.work))
	}

	passOn(b.Semaphore(ctx, "a", 2))
	passOn(b.ReadLock(ctx, "a"))
	passOn(b.WriteLock(ctx, "a"))
	passOn(b.LockAll(ctx, []string{"a", "b"}))
	_, err := b.Resume(ctx, ticket)

	wantError(t, err, leasehold.ErrLost)
	b.want("leasehold.acquire", outcome, append(slices.Repeat([]string{"granted"}, 8), "lost lost")...)
	b.want("leasehold.hold", outcome, slices.Repeat([]string{"detached", "released"}, 4)...)
	b.want("leasehold.hold", values("leasehold.lock.name", "leasehold.lock.kind", "leasehold.lock.count"),
		"a semaphore", "a semaphore", "a read", "a read", "a write", "a write", "a mutex 2", "a mutex 2")
	b.want("work", b.parent, slices.Repeat([]string{"leasehold.hold"}, 4)...)
	b.wantMetrics(map[string]float64{"detached_total": 4, "held": 0})
}

func TestACancellationEndsTheSpanOfAWait(t *testing.T) {
	b := newBackend(t, metric.NewManualReader())
	ctx, cancel := context.WithCancel(t.Context())
	hold, err := b.Lock(ctx, "order")
	ok(t, err)
	time.AfterFunc(20*time.Millisecond, cancel)

	wantError(t, b.Do(ctx, "order", b.work), context.Canceled)
	ok(t, hold.Release())

	b.want("leasehold.acquire", outcome, "granted", "cancelled")
	b.wantMetrics(map[string]float64{"waiting": 0, "hold_seconds": 1})
}

// shortTTL is for a lease that a test must both keep and outlast. It survives a stall of 2 s.
const shortTTL = 5 * time.Second

// A slowProcessor blocks at the end of the next span, as a synchronous exporter may.
type slowProcessor struct {
	tracetest.SpanRecorder
	next atomic.Pointer[func()]
}

func (p *slowProcessor) blockOnce(block func()) { p.next.Store(&block) }

func (p *slowProcessor) OnEnd(sdktrace.ReadOnlySpan) {
	if block := p.next.Swap(nil); block != nil {
		(*block)()
	}
}

func TestAGrantThatIsLostWhileTheListenerBlocksDoesNotReachTheCaller(t *testing.T) {
	slow := &slowProcessor{}
	b, ctx := newBackend(t, metric.NewManualReader(), slow), t.Context()
	revoke := func() {
		_, err := b.Revoke(ctx, "order")
		ok(t, err)
		time.Sleep(shortTTL) // until the lease has expired
	}

	slow.blockOnce(revoke)
	hold, err := b.Lock(ctx, "order", leasehold.WithTTL(shortTTL))
	ok(t, err)
	ticket, err := hold.Detach(ctx, time.Minute)
	ok(t, err)
	slow.blockOnce(revoke)
	_, err = b.Resume(ctx, ticket)

	wantError(t, err, leasehold.ErrLost)
	b.want("leasehold.hold", values("leasehold.outcome"), "lost", "detached", "lost")
	b.wantMetrics(map[string]float64{"attempts_total": 3, "grants_total": 3, "waiting": 0, "held": 0})
}

func TestAGrantThatExpiresInTheListenerIsNotRequestedAfterTheTimeout(t *testing.T) {
	slow := &slowProcessor{}
	b := newBackend(t, metric.NewManualReader(), slow)
	ok(t, b.Ping(t.Context()))

	for _, timeout := range []time.Duration{0, 300 * time.Millisecond} {
		slow.blockOnce(func() { time.Sleep(400 * time.Millisecond) })
		_, err := b.Lock(t.Context(), timeout.String(), leasehold.WithMaxHold(300*time.Millisecond), leasehold.WithTimeout(timeout))
		wantError(t, err, leasehold.ErrLost)
	}

	b.wantMetrics(map[string]float64{"attempts_total": 2, "waiting": 0, "held": 0})
}

func TestAListenerThatBlocksAtALossDelaysNoOtherLoss(t *testing.T) {
	slow := &slowProcessor{}
	b := newBackend(t, metric.NewManualReader(), slow)
	first, err := b.Lock(t.Context(), "first", leasehold.WithTTL(shortTTL))
	ok(t, err)
	second, err := b.Lock(t.Context(), "second", leasehold.WithTTL(shortTTL))
	ok(t, err)

	slow.blockOnce(func() {
		if _, err := b.Revoke(t.Context(), "second"); err != nil {
			t.Error(err)
		}
		select {
		case <-second.Context().Done():
		case <-time.After(30 * time.Second):
			t.Error("the second loss waits for the listener")
		}
	})
	_, err = b.Revoke(t.Context(), "first")
	ok(t, err)
	<-first.Context().Done()

	wantError(t, first.Release(), leasehold.ErrLost)
	wantError(t, second.Release(), leasehold.ErrLost)
}

// A brokenListener panics in each method that it does not have.
type brokenListener struct{ leasehold.Listener }

// A forgetfulListener gives the work a context that is never cancelled.
type forgetfulListener struct{ leasehold.Listener }

func (forgetfulListener) WorkContext(context.Context, leasehold.Attempt) context.Context {
	return context.Background()
}

func TestABrokenListenerHarmsNoLock(t *testing.T) {
	t.Parallel()
	ctx, url := t.Context(), testkit.NewRedis(t).URL()
	for _, listener := range []leasehold.Listener{brokenListener{}, forgetfulListener{}} {
		client := connect(t, url, leasehold.WithListener(listener), leasehold.WithLogger(slog.New(slog.DiscardHandler)))

		ok(t, client.Do(ctx, "order", func(ctx context.Context, _ *leasehold.Hold) error {
			_, err := client.TryLock(ctx, "order")
			wantError(t, err, leasehold.ErrBusy)
			return nil
		}))
		err := client.Do(ctx, "order", func(work context.Context, _ *leasehold.Hold) error {
			_, err := client.Revoke(ctx, "order")
			<-work.Done()
			wantError(t, context.Cause(work), leasehold.ErrLost)
			return err
		}, leasehold.WithTimeout(0))

		wantError(t, err, leasehold.ErrLost)
	}
}

func TestTwoListenersOfOneProviderAddUp(t *testing.T) {
	b := &backend{t: t, reader: metric.NewManualReader()}
	meters := otelleasehold.WithMeterProvider(metric.NewMeterProvider(metric.WithReader(b.reader)))
	url := testkit.NewRedis(t).URL()

	for _, name := range []string{"first", "second"} {
		hold, err := connect(t, url, leasehold.WithListener(otelleasehold.NewListener(meters))).Lock(t.Context(), name)
		ok(t, err)
		defer hold.Release()
	}

	b.wantMetrics(map[string]float64{"grants_total": 2, "held": 2})
}

func TestPoolReportsItsWaitsWithAndWithoutACount(t *testing.T) {
	b := newBackend(t, metric.NewManualReader())
	members := []string{"a", "b"}
	hold, err := b.Pool(t.Context(), "gpu", members, leasehold.WithCount(2))
	ok(t, err)
	isListed := func() bool {
		locks, _ := b.List(t.Context())
		return slices.ContainsFunc(locks, func(lock leasehold.LockInfo) bool { return lock.PoolSize > 0 })
	}

	for _, opts := range [][]leasehold.Option{nil, {leasehold.WithCount(2)}} {
		testkit.Until(t, "the pool has no waiter", func() bool { return !isListed() })
		ctx, cancel := context.WithCancel(t.Context())
		done := make(chan struct{})
		go func() {
			defer close(done)
			b.Pool(ctx, "gpu", members, opts...)
		}()
		testkit.Until(t, "the pool has a waiter", isListed)
		b.wantMetrics(map[string]float64{"waiting": 1})
		cancel()
		<-done

		for _, timeout := range []time.Duration{0, 200 * time.Millisecond} {
			b.Pool(t.Context(), "gpu", members, append(opts, leasehold.WithTimeout(timeout))...)
		}
	}
	ok(t, hold.Release())

	failures := []string{"gpu cancelled", "gpu held", "gpu timeout"}
	b.want("leasehold.acquire", values("leasehold.lock.name", "leasehold.lock.count", "leasehold.outcome"),
		slices.Concat([]string{"gpu:a 2 granted"}, failures, failures)...)
	b.wantMetrics(map[string]float64{
		"waiting": 0, "failures_total cause=cancelled": 2, "failures_total cause=held": 2, "failures_total cause=timeout": 2,
	})
}
