//! Metrics as text, by the exporter that applications use.

use metrics::with_local_recorder;
use metrics_exporter_prometheus::PrometheusBuilder;

/// Returns the metrics that `work` sets, as text.
pub fn rendered(work: impl FnOnce()) -> String {
    let recorder = PrometheusBuilder::new().build_recorder();
    with_local_recorder(&recorder, work);
    recorder.handle().render()
}

/// Escapes a label's value for the exporter, which takes a lone backslash for the begin of an
/// escape.
pub fn label(text: &str) -> String {
    text.replace('\\', "\\\\")
}
