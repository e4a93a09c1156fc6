module github.com/OWNER/leasehold/clients/go/otelleasehold

go 1.24

// Only builds inside this repository use the replacement.
replace github.com/OWNER/leasehold/clients/go => ../

require (
	github.com/OWNER/leasehold/clients/go v0.12.0
	go.opentelemetry.io/otel v1.38.0
	go.opentelemetry.io/otel/metric v1.38.0
	go.opentelemetry.io/otel/trace v1.38.0
)

require (
	github.com/go-logr/logr v1.4.3 // indirect
	github.com/go-logr/stdr v1.2.2 // indirect
	go.opentelemetry.io/auto/sdk v1.1.0 // indirect
)
