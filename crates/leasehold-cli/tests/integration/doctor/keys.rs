//! Keys of other programs that collide with lock names.

use super::*;

#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn keys_of_others_at_locks_names_are_told_and_removed() {
    let site = Site::new(&HEALTHY);
    site.server.query("RPUSH leasehold:list x");
    site.server.query("SET leasehold:endless x");
    site.server.query("SET \"leasehold:it's odd\\x02\" x");
    site.server.query("SET leasehold:lent x PX 600000");
    let report = site.report();
    assert_eq!(
        (report.code, report.bad()),
        (1, vec!["redis.names.endless", "redis.names.type", "redis.names.foreign"]),
        "{}",
        report.all
    );
    assert!(
        report.check("redis.names.type")["seen"]
            .as_str()
            .unwrap()
            .starts_with("leasehold:list (list); of 4 keys")
    );
    for id in ["redis.names.endless", "redis.names.type"] {
        paste(report.remedy(id));
    }
    site.server.query("DEL \"leasehold:\\x01token\"");
    assert_eq!(site.server.keys(), ["leasehold:lent"]);
    let foreign = site.report();
    assert_eq!(foreign.bad(), ["redis.names.foreign"]);
    // The remedy names the store, because the user's shell may have another default.
    let expected = format!("leasehold inspect --url {} -- lent", site.server.url());
    assert_eq!(foreign.remedy("redis.names.foreign"), expected);
    site.server.query("DEL leasehold:lent");
    assert_eq!(site.report().bad(), [""; 0]);
    // An empty prefix shares lock names with another library on purpose, so its keys are fine.
    site.server.query("SET lent x PX 600000");
    site.server.query("SET data x");
    let shared =
        Report::of(&doctor_at(&site.place, &format!("{}?prefix=", site.server.url()), &["--json"]));
    assert_eq!(
        (
            shared.bad(),
            shared.severity("redis.names.foreign"),
            shared.severity("redis.names.endless")
        ),
        (vec![], "note", "note")
    );
    // A Leasehold hold that has lost its expiry.
    site.server.query("SET leasehold:a 00000000000000010000000000000002+");
    let report = site.report();
    assert!(
        report.check("redis.names.endless")["seen"]
            .as_str()
            .unwrap()
            .starts_with("leasehold:a (a Leasehold claim)")
    );
}

#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn ten_thousand_keys_of_others_take_no_long_time() {
    let site = Site::new(&HEALTHY);
    site.server.query("EVAL \"for i = 1, 10000 do redis.call('SET', 'leasehold:' .. i, string.rep('x', 1000)) end\" 0");
    let begun = Instant::now();
    let report = site.report();
    assert!(begun.elapsed() < Duration::from_secs(15), "{:?}", begun.elapsed());
    let check = report.check("redis.names.endless");
    assert!(
        check["title"].as_str().unwrap().starts_with("10000 keys")
            || check["seen"].as_str().unwrap().contains("ended"),
        "{check}"
    );
    assert!(check["seen"].as_str().unwrap().contains("more"), "{check}");
    // These keys do not affect another prefix.
    let other = Report::of(&doctor_at(
        &site.place,
        &format!("{}?prefix=app*:", site.server.url()),
        &["--json"],
    ));
    assert_eq!((other.bad(), other.severity("redis.names.endless")), (vec![], "ok"));
}
