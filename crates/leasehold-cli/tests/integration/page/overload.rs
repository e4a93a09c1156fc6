//! The dashboard and the metrics show an overload whose waiters the store does not list.

use crate::support::agent::Agent;
use crate::support::browser::Browser;
use crate::support::metrics::ServeProcess;
use crate::support::server::Server;
use crate::support::{TestDir, out, wait_for};
use leasehold_testkit::proxy::Proxy;
use serde_json::json;
use std::time::Duration;

#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn full_queue_is_shown_as_a_lower_bound() {
    let dir = TestDir::new();
    let server = Server::start(&dir, &[]);
    let url = server.url();
    let serve = ServeProcess::start(&dir, dir.leasehold(&["serve", "--url", &url]));
    let proxy = Proxy::for_port(server.port());
    proxy.set_delay(Duration::from_millis(100));
    let mut agent = Agent::start(&dir, &proxy.url());

    for (name, callers) in [("quiet", 3), ("busy", 340)] {
        for _ in 0..callers {
            agent.send("acquire", json!({"name": name, "permits": [1, 2]}));
        }
    }

    let overloaded = |name| {
        serve
            .metrics()
            .for_lock("leasehold_resource_overloaded", name)
    };
    wait_for("the overload", || overloaded("busy"));
    assert_eq!(overloaded("quiet"), None);

    let mut browser = Browser::start(&dir, (1280, 800));
    browser.open(&format!("http://{}/", serve.address));
    browser.expect(&["Long queue", "in queues; more may be outside"]);

    // Scripts parse this column.
    let listed = out(&dir.output(&["list", "--url", &url]));
    assert!(listed.contains("busy") && !listed.contains('≥'), "{listed}");
}
