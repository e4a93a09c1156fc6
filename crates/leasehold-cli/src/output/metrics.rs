//! Renders metrics in the Prometheus text format, with the exporter that applications use.

use metrics::{Label, describe_gauge, gauge, with_local_recorder};
use metrics_exporter_prometheus::PrometheusBuilder;

/// Returns the metrics that `work` sets, as text.
pub fn render_metrics(work: impl FnOnce()) -> String {
    let recorder = PrometheusBuilder::new().build_recorder();
    with_local_recorder(&recorder, work);
    recorder.handle().render()
}

/// Describes and sets a gauge, inside [`render_metrics`].
pub fn set_gauge(name: &'static str, help: &'static str, labels: &[Label], value: f64) {
    describe_gauge!(name, help);
    gauge!(name, labels.to_vec()).set(value);
}

/// Returns a label. Backslashes are doubled, since the exporter reads a single one as an escape.
pub fn label(key: &'static str, value: &str) -> Label {
    Label::new(key, value.replace('\\', "\\\\"))
}
