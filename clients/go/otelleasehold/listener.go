// Package otelleasehold reports the waits and holds of Leasehold's locks as OpenTelemetry spans and metrics:
//
//	client, err := leasehold.Connect(url, leasehold.WithListener(otelleasehold.NewListener()))
//
// The names are defined in https://github.com/OWNER/leasehold/blob/main/docs/operations/telemetry.md.
package otelleasehold

import (
	"context"
	"slices"
	"strconv"

	leasehold "github.com/OWNER/leasehold/clients/go"
	"go.opentelemetry.io/otel"
	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/codes"
	"go.opentelemetry.io/otel/metric"
	"go.opentelemetry.io/otel/trace"
)

const scope = "leasehold"

// An Option configures [NewListener].
type Option func(*config)

type config struct {
	tracers trace.TracerProvider
	meters  metric.MeterProvider
}

// WithTracerProvider replaces the global tracer provider.
func WithTracerProvider(provider trace.TracerProvider) Option {
	return func(c *config) { c.tracers = provider }
}

// WithMeterProvider replaces the global meter provider.
func WithMeterProvider(provider metric.MeterProvider) Option {
	return func(c *config) { c.meters = provider }
}

// NewListener returns a listener for [leasehold.WithListener]. Create one for all clients of a process,
// since the meter provider keeps it for ever. Errors of the provider go to [otel.Handle].
func NewListener(opts ...Option) leasehold.Listener {
	c := config{otel.GetTracerProvider(), otel.GetMeterProvider()}
	for _, opt := range opts {
		opt(&c)
	}
	return &listener{c.tracers.Tracer(scope), newMetrics(c.meters.Meter(scope))}
}

type listener struct {
	tracer  trace.Tracer
	metrics *metrics
}

// spans is the Data of an attempt.
type spans struct {
	caller     context.Context
	wait, hold trace.Span
}

func (l *listener) OnAttempt(ctx context.Context, attempt leasehold.Attempt) any {
	// The hold may outlive the caller's context.
	s := &spans{caller: context.WithoutCancel(ctx)}
	l.metrics.onAttempt(s.caller)
	_, s.wait = l.tracer.Start(ctx, "leasehold.acquire", trace.WithAttributes(attributesOf(attempt)...))
	return s
}

func (l *listener) OnAcquired(attempt leasehold.Attempt) {
	s := attempt.Data.(*spans)
	l.metrics.onWaitEnded(s.caller, attempt)
	attributes := append(attributesOf(attempt), attribute.String("leasehold.token", strconv.FormatUint(attempt.Token, 10)))
	s.wait.SetAttributes(attributes...)
	end(s.wait, attempt)
	_, s.hold = l.tracer.Start(s.caller, "leasehold.hold", trace.WithAttributes(attributes...))
}

func (l *listener) OnFailed(attempt leasehold.Attempt) {
	s := attempt.Data.(*spans)
	l.metrics.onWaitEnded(s.caller, attempt)
	if !slices.Contains(expectedFailures, attempt.Outcome) {
		setError(s.wait, attempt.Outcome)
	}
	end(s.wait, attempt)
}

func (l *listener) OnEnded(attempt leasehold.Attempt) {
	s := attempt.Data.(*spans)
	l.metrics.onEnded(s.caller, attempt)
	if reason := string(attempt.Reason); reason != "" {
		s.hold.SetAttributes(attribute.String("leasehold.loss.reason", reason))
		setError(s.hold, reason)
	}
	end(s.hold, attempt)
}

func (l *listener) WorkContext(ctx context.Context, attempt leasehold.Attempt) context.Context {
	return trace.ContextWithSpan(ctx, attempt.Data.(*spans).hold)
}

func attributesOf(attempt leasehold.Attempt) []attribute.KeyValue {
	attributes := make([]attribute.KeyValue, 0, 4)
	if len(attempt.Names) > 0 {
		attributes = append(attributes,
			attribute.String("leasehold.lock.name", attempt.Names[0]), attribute.String("leasehold.lock.kind", attempt.Kind))
	}
	if len(attempt.Names) > 1 {
		attributes = append(attributes, attribute.Int("leasehold.lock.count", len(attempt.Names)))
	}
	return attributes
}

func setError(span trace.Span, errorType string) {
	span.SetAttributes(attribute.String("error.type", errorType))
	span.SetStatus(codes.Error, "")
}

func end(span trace.Span, attempt leasehold.Attempt) {
	span.SetAttributes(attribute.String("leasehold.outcome", attempt.Outcome))
	span.End()
}
