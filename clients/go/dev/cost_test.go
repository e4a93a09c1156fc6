//go:build unix

package dev

import (
	"context"
	"strconv"
	"sync"
	"syscall"
	"testing"

	leasehold "github.com/OWNER/leasehold/clients/go"
	"github.com/OWNER/leasehold/clients/go/otelleasehold"
	"go.opentelemetry.io/otel/sdk/metric"
	"go.opentelemetry.io/otel/sdk/trace"
	"go.opentelemetry.io/otel/sdk/trace/tracetest"
)

func BenchmarkTelemetryOff(b *testing.B) { measureCPU(b) }

// This records every span, and discards it in batches.
func BenchmarkTelemetryOn(b *testing.B) {
	measureCPU(b, leasehold.WithListener(otelleasehold.NewListener(
		otelleasehold.WithTracerProvider(trace.NewTracerProvider(trace.WithBatcher(tracetest.NewNoopExporter()))),
		otelleasehold.WithMeterProvider(metric.NewMeterProvider(metric.WithReader(metric.NewManualReader()))))))
}

// measureCPU reports this process's CPU time per acquire and release.
func measureCPU(b *testing.B, opts ...leasehold.ClientOption) {
	client, err := leasehold.Connect("memory:", opts...)
	if err != nil {
		b.Fatal(err)
	}
	defer client.Close()
	b.ReportAllocs()
	began := cpuNanos(b)
	var callers sync.WaitGroup
	for caller := range 64 {
		callers.Go(func() {
			name := strconv.Itoa(caller)
			for cycle := caller; cycle < b.N; cycle += 64 {
				if err := client.Do(context.Background(), name, func(context.Context, *leasehold.Hold) error { return nil }); err != nil {
					b.Error(err)
					return
				}
			}
		})
	}
	callers.Wait()
	b.ReportMetric(float64(cpuNanos(b)-began)/1000/float64(b.N), "cpu-µs/op")
}

func cpuNanos(b *testing.B) int64 {
	var usage syscall.Rusage
	if err := syscall.Getrusage(syscall.RUSAGE_SELF, &usage); err != nil {
		b.Fatal(err)
	}
	return usage.Utime.Nano() + usage.Stime.Nano()
}
