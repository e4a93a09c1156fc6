//! `leasehold verify`.

use crate::compatibility::{assert_keys, split_args};
use crate::support::{TestDir, code};
use serde_json::Value;

const REPORT_KEYS: &str = "verdict inconclusive_because store prefix names seed processes tasks \
    rate ttl_ms elapsed_ms grants min_grants grants_by_kind renewed attempts killed paused \
    host_stalled_ms store_unavailable_ms excused_losses notes checks";

const CHECK_IDS: &str =
    "exclusion tokens_per_lock unique_tokens tokens_across_locks no_loss free_at_end";

#[test]
fn verify_prints_its_report_as_json() {
    let line = "verify --seconds 1 --rate 1 --processes 2 --seed 7 --json";

    let output = TestDir::new().output(&split_args(line));

    let report: Value = serde_json::from_slice(&output.stdout).unwrap();
    assert_eq!(code(&output), 2);
    assert_eq!(report["verdict"], "inconclusive");
    assert_eq!(report["seed"], 7);
    assert_keys(&report, REPORT_KEYS);
    assert_keys(&report["attempts"], "busy timed_out cancelled failed");
    assert_keys(&report["excused_losses"], "paused host store");
    for (index, id) in CHECK_IDS.split(' ').enumerate() {
        assert_eq!(report["checks"][index]["id"], id);
        assert_keys(&report["checks"][index], "result violations examples");
    }
}
