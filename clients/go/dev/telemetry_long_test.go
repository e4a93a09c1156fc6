//go:build long

package dev

import (
	"slices"
	"strings"
	"testing"

	"github.com/prometheus/client_golang/prometheus"
	exporter "go.opentelemetry.io/otel/exporters/prometheus"
)

// This test is long because the exporter takes long to compile.
func TestLongThePrometheusExporterHasTheNamesOfTheManual(t *testing.T) {
	registry := prometheus.NewRegistry()
	reader, err := exporter.New(exporter.WithRegisterer(registry), exporter.WithoutTargetInfo())
	ok(t, err)
	b := newBackend(t, reader)

	ok(t, b.Do(t.Context(), "order", b.work))

	families, err := registry.Gather()
	ok(t, err)
	var names []string
	for _, family := range families {
		names = append(names, strings.TrimPrefix(family.GetName(), "leasehold_"))
		if histogram := family.GetMetric()[0].GetHistogram(); histogram != nil && len(histogram.GetBucket()) != 18 {
			t.Errorf("%s has the buckets %v", family.GetName(), histogram.GetBucket())
		}
	}
	slices.Sort(names)
	wantMetricsOfTheManual(t, names)
}
