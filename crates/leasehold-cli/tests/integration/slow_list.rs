//! A listing that must pass many free records is slow, but is no outage.

use crate::support::{TestDir, code, err, out};
use leasehold_testkit::fake_bucket::FakeBucket;
use std::time::Duration;

#[test]
fn slow_list_of_a_bucket_succeeds_and_names_the_cause() {
    let dir = TestDir::new();
    let bucket = FakeBucket::start();
    let url = bucket.url();
    let acquired = dir.output(&["acquire", "report", "--ttl", "10m", "--url", &url]);
    assert_eq!(code(&acquired), 0, "{acquired:?}");

    // A hundred pages without a lock in use come first.
    let mut pages_left = 100;
    bucket.set_quirk(move |state, request| {
        if !request.path.contains("list-type") || pages_left == 0 {
            return state.execute(request);
        }
        pages_left -= 1;
        std::thread::sleep(Duration::from_millis(40));
        let token = "<NextContinuationToken>more</NextContinuationToken>";
        (
            "200 OK".to_owned(),
            format!("<ListBucketResult>{token}</ListBucketResult>"),
        )
    });

    let output = dir.output(&["list", "--url", &url]);

    assert_eq!(code(&output), 0, "{output:?}");
    assert!(out(&output).contains("report"), "{output:?}");
    assert!(
        err(&output).contains("an object for each free lock"),
        "{output:?}"
    );
}
