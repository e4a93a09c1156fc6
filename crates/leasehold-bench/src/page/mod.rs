//! Writes the benchmark page and the READMEs' figures: templates, filled with the results.

mod chart;
mod readme;

use crate::comparisons::plan::MAX_LOCKS;
use crate::comparisons::results::{CaseRuns, FIRST_PEER, Measurement, OURS};
use crate::stats::{median, spread};
use crate::traffic::{self, LoadResult};
use crate::{Error, table};
use std::fs;
use std::path::Path;

/// The index of the sale that the headline, the chart and the first table show: eight processes.
const HEADLINE_CASE: usize = 1;

const TEMPLATE: &str = include_str!("benchmarks.md.in");

/// Writes the page, its chart and the READMEs under `root`. `all` follows `plan::on_page`.
pub fn write(all: &[Measurement], loads: &[LoadResult], root: &Path) -> Result<(), Error> {
    let chart = chart::draw(&named(all, "sale/"), HEADLINE_CASE)?;
    let page = render(&render_traffic(TEMPLATE, loads), all);
    let mut files = vec![
        ("docs/pictures/hot-lock.svg", chart),
        ("docs/reference/benchmarks.md", page),
    ];
    for (file, template) in readme::TEMPLATES {
        let text = readme::replace_figures(&fs::read_to_string(file)?, &render(template, all));
        files.push((
            file,
            text.ok_or(format!("{file} lacks the comments around its figures"))?,
        ));
    }

    for (file, text) in files {
        let path = root.join(file);
        fs::create_dir_all(path.parent().unwrap_or(root))?;
        fs::write(&path, text)?;
        println!("wrote {}", path.display());
    }
    Ok(())
}

fn render_traffic(template: &str, loads: &[LoadResult]) -> String {
    let writers = loads.last().copied().unwrap_or_default().writers;
    template
        .replace("{traffic}", &table::render(&traffic::rows(loads)))
        .replace("{our_writers}", &traffic::percent(writers.leasehold))
        .replace("{polled_writers}", &traffic::percent(writers.polled))
}

fn render(template: &str, all: &[Measurement]) -> String {
    let sales = named(all, "sale/");
    let round_trips = sales
        .iter()
        .flat_map(|sale| &sale.cases)
        .map(CaseRuns::round_trip);
    let fields = [
        ("{lowest}", lowest_ratio(all)),
        ("{sale_round_trip}", millis(median(round_trips))),
        (
            "{sale_seconds}",
            sales[0].cases[0].case.duration.as_secs_f64().to_string(),
        ),
        ("{sale}", sale_table(&sales)),
        ("{few_process_ratios}", ratios_to_polled(&sales, 0)),
        ("{many_process_ratios}", ratios_to_polled(&sales, 2)),
        ("{timeouts}", timeout_table(&named(all, "timeouts/"))),
        ("{shared}", shared_table(&named(all, "shared/"))),
        ("{pools}", pool_table(&named(all, "pools/"))),
        ("{crowded_pool}", shared_table(&named(all, "crowded-pool/"))),
        ("{replicated}", shared_table(&named(all, "replicated/"))),
        ("{clients}", client_table(&named(all, "clients/"))),
        ("{drop_in}", client_table(&named(all, "drop-in/"))),
        ("{eviction}", client_table(&named(all, "eviction/"))),
        ("{durable}", durable_table(&named(all, "durable/"))),
        (
            "{rounds}",
            distinct(all, " or ", |one| one.cases[0].rounds.len().to_string()),
        ),
        (
            "{date}",
            distinct(all, " and ", |one| one.conditions.date.clone()),
        ),
        (
            "{machine}",
            distinct(all, " and ", |one| one.conditions.machine.clone()),
        ),
        ("{build}", builds(all)),
        ("{servers}", distinct(all, ", ", Measurement::server)),
    ];

    let mut page = template.to_owned();
    for (placeholder, text) in fields.into_iter().chain(headlines(all)) {
        page = page.replace(placeholder, &text);
    }
    page
}

fn named<'a>(all: &'a [Measurement], prefix: &str) -> Vec<&'a Measurement> {
    all.iter()
        .filter(|one| one.name.starts_with(prefix))
        .collect()
}

/// Lists each value once. They differ if a comparison was measured again later.
fn distinct(all: &[Measurement], separator: &str, value: fn(&Measurement) -> String) -> String {
    let mut values = Vec::new();
    for text in all.iter().map(value) {
        if !values.contains(&text) {
            values.push(text);
        }
    }
    values.join(separator)
}

/// Names the build of most parts, and each part that was measured again on another one.
fn builds(all: &[Measurement]) -> String {
    let names: Vec<&str> = all.iter().map(|one| &*one.conditions.build).collect();
    let count = |build: &&str| names.iter().filter(|name| *name == build).count();
    let usual = names.iter().copied().max_by_key(count).unwrap_or_default();

    let mut text = usual.to_owned();
    for one in all.iter().filter(|one| one.conditions.build != usual) {
        text += &format!(". For `{}`, it was {}", one.name, one.conditions.build);
    }
    text
}

/// The single figures that the page's first paragraph and the READMEs quote.
fn headlines(all: &[Measurement]) -> [(&'static str, String); 9] {
    let redis = &named(all, "sale/redis")[0].cases;
    let sale = &redis[HEADLINE_CASE];
    let longest_wait = |contender| millis(sale.median(contender, |sample| sample.longest_wait));

    let clients = || {
        named(all, "clients/")
            .into_iter()
            .flat_map(|one| &one.cases)
    };
    let databases = ["durable/postgres", "durable/mariadb"].map(|name| named(all, name)[0]);
    let in_databases = databases.iter().flat_map(|one| &one.cases);

    [
        ("{our_wait}", longest_wait(OURS)),
        ("{polled_wait}", longest_wait(FIRST_PEER)),
        (
            "{our_rate}",
            two_digits(sale.median(OURS, |sample| sample.holds)),
        ),
        ("{sale_ratio}", ratio_with_range(sale)),
        ("{two_process_ratio}", ratio_with_range(&redis[0])),
        (
            "{one_caller_ratios}",
            ratio_span(clients().filter(|runs| runs.case.callers == 1)),
        ),
        (
            "{many_caller_ratios}",
            ratio_span(clients().filter(|runs| runs.case.callers == MAX_LOCKS)),
        ),
        (
            "{drop_in_ratios}",
            ratio_span(named(all, "drop-in/")[0].cases.iter()),
        ),
        (
            "{database_ratios}",
            ratio_span(in_databases.filter(|runs| runs.case.one_lock)),
        ),
    ]
}

/// Formats the ratios of one case of the sale, on the stores whose first peer is a polled lock.
fn ratios_to_polled(sales: &[&Measurement], case: usize) -> String {
    let polled = sales
        .iter()
        .filter(|sale| sale.contenders[FIRST_PEER].starts_with("polled"));
    ratio_span(polled.map(|sale| &sale.cases[case]))
}

/// Formats the lowest and the highest ratio of these cases.
fn ratio_span<'a>(cases: impl Iterator<Item = &'a CaseRuns>) -> String {
    let ratios: Vec<f64> = cases.map(|runs| hold_ratio(runs, FIRST_PEER)).collect();
    let Some(ratios) = spread(&ratios) else {
        return "–".into();
    };
    let [min, max] = [ratios.min, ratios.max].map(two_digits);
    if min == max {
        return min;
    }
    format!("{min}–{max}")
}

fn lowest_ratio(all: &[Measurement]) -> String {
    let mut lowest = f64::INFINITY;
    let mut sentence = String::new();
    for one in all {
        for runs in &one.cases {
            for (peer, name) in one.contenders.iter().enumerate().skip(FIRST_PEER) {
                if hold_ratio(runs, peer) < lowest {
                    lowest = hold_ratio(runs, peer);
                    sentence = format!(
                        "The lowest is {}, against {}'s {name} ({}).",
                        two_digits(lowest),
                        one.store.label(),
                        runs.case.label()
                    );
                }
            }
        }
    }
    sentence
}

fn sale_table(sales: &[&Measurement]) -> String {
    let mut rows = header(&[
        "Lock",
        "Holds per second",
        "Leasehold's ratio",
        "Idle round trips",
        "Longest wait, ms",
    ]);
    for sale in sales {
        let runs = &sale.cases[HEADLINE_CASE];
        for (index, name) in sale.contenders.iter().enumerate() {
            let mut label = format!("{}: {name}", sale.store.label());
            let mut ratio = String::new();
            if index == OURS {
                label = format!("**{label}**");
            } else {
                ratio = two_digits(hold_ratio(runs, index));
            }

            rows.push(vec![
                label,
                two_digits(runs.median(index, |sample| sample.holds)),
                ratio,
                two_digits(runs.idle_round_trips(index)),
                two_digits(runs.median(index, |sample| sample.longest_wait / 1e6)),
            ]);
        }
    }
    table::render(&rows)
}

/// The peers are Leasehold without timeouts and, if the store has one, the polled lock.
fn timeout_table(sales: &[&Measurement]) -> String {
    let mut rows = header(&[
        "Store",
        "With timeouts, holds/s",
        "Without, holds/s",
        "Ratio",
        "Polled lock, holds/s",
        "Ratio",
    ]);
    for sale in sales {
        let runs = &sale.cases[0];
        let rate = |contender| with_range(&runs.values(contender, |sample| sample.holds));

        let mut row = vec![sale.store.label().to_string(), rate(OURS)];
        for peer in FIRST_PEER..sale.contenders.len() {
            row.push(rate(peer));
            row.push(with_range(&runs.ratios(peer, |sample| sample.holds)));
        }
        rows.push(row);
    }
    table::render(&rows)
}

fn shared_table(comparisons: &[&Measurement]) -> String {
    let mut rows = header(&[
        "Store: processes × callers",
        "Leasehold, holds/s",
        "Other lock",
        "Its holds/s",
        "Ratio",
    ]);
    for one in comparisons {
        let commits = if one.name.ends_with("flushed") {
            ", flushed commits"
        } else {
            ""
        };

        for runs in &one.cases {
            let rate = |contender| two_digits(runs.median(contender, |sample| sample.holds));
            let mut row = vec![
                format!("{}{commits}: {}", one.store.label(), runs.case.label()),
                rate(OURS),
            ];
            row.extend(match one.contenders.get(FIRST_PEER) {
                Some(peer) => [peer.clone(), rate(FIRST_PEER), ratio_with_range(runs)],
                None => Default::default(),
            });
            rows.push(row);
        }
    }
    table::render(&rows)
}

fn pool_table(pools: &[&Measurement]) -> String {
    let mut rows = header(&["Way", "Members busy", "Longest wait, ms"]);
    for one in pools {
        let runs = &one.cases[0];
        for (index, name) in one.contenders.iter().enumerate() {
            rows.push(vec![
                format!("{}: {name}", one.store.label()),
                traffic::percent(runs.median(index, |sample| sample.busy)),
                two_digits(runs.median(index, |sample| sample.longest_wait / 1e6)),
            ]);
        }
    }
    table::render(&rows)
}

fn client_table(clients: &[&Measurement]) -> String {
    let mut rows = header(&["Client and other lock", "Round trip"]);
    let cases = &clients[0].cases;
    let first_row = cases
        .iter()
        .take_while(|runs| runs.case.delay == cases[0].case.delay);
    rows[0].extend(first_row.map(|runs| runs.case.label()));

    for client in clients {
        for cases in client.cases.chunk_by(|a, b| a.case.delay == b.case.delay) {
            let label = format!(
                "{}, {}",
                client.language.label(),
                client.contenders[FIRST_PEER]
            );
            let round_trip = match cases[0].case.delay {
                Some(_) => millis(median(cases.iter().map(CaseRuns::round_trip))),
                None => "loopback".into(),
            };
            let mut row = vec![label, round_trip];
            row.extend(cases.iter().map(ratio_with_range));
            rows.push(row);
        }
    }
    table::render(&rows)
}

fn durable_table(stores: &[&Measurement]) -> String {
    let mut rows = header(&[
        "Workload",
        "Leasehold, holds/s",
        "Native lock, holds/s",
        "Ratio",
    ]);
    for one in stores {
        for runs in &one.cases {
            rows.push(vec![
                format!("{}: {}", one.store.label(), runs.case.label()),
                two_digits(runs.median(OURS, |sample| sample.holds)),
                two_digits(runs.median(FIRST_PEER, |sample| sample.holds)),
                ratio_with_range(runs),
            ]);
        }
    }
    table::render(&rows)
}

fn header(cells: &[&str]) -> Vec<Vec<String>> {
    vec![cells.iter().map(ToString::to_string).collect()]
}

fn hold_ratio(runs: &CaseRuns, peer: usize) -> f64 {
    median(runs.ratios(peer, |sample| sample.holds))
}

fn ratio_with_range(runs: &CaseRuns) -> String {
    with_range(&runs.ratios(FIRST_PEER, |sample| sample.holds))
}

fn with_range(values: &[f64]) -> String {
    let Some(values) = spread(values) else {
        return "–".into();
    };
    let [median, min, max] = [values.median, values.min, values.max].map(two_digits);
    if min == max {
        return median;
    }
    format!("{median} ({min}–{max})")
}

fn millis(nanoseconds: f64) -> String {
    format!("{} ms", two_digits(nanoseconds / 1e6))
}

/// Formats `value` with as many decimals as two significant digits need.
fn two_digits(value: f64) -> String {
    match value {
        1_000.0.. => table::number(value).replace(' ', ","),
        9.95.. => format!("{value:.0}"),
        0.995.. => format!("{value:.1}"),
        _ => table::number(value),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::comparisons::plan::{self, Comparison};
    use crate::comparisons::sample::Sample;
    use crate::system::Conditions;

    /// The ratios of the rounds are 2, 0.5 and 3, whereas the ratio of the medians is 1.5.
    fn measurement(comparison: &Comparison) -> Measurement {
        let sample = |holds| Sample {
            holds,
            idle: 6e6,
            longest_wait: 5e7,
            ..Sample::default()
        };
        let rates = [[20.0, 10.0, 10.0], [30.0, 60.0, 60.0], [60.0, 20.0, 20.0]];
        let cases = comparison.cases.iter().map(|case| CaseRuns {
            case: *case,
            round_trips: vec![4e6],
            rounds: rates.map(|round| round.map(sample).to_vec()).to_vec(),
        });
        let contenders = comparison.contenders().into_iter();
        Measurement {
            name: comparison.name.clone(),
            store: comparison.store,
            store_version: "1".into(),
            language: comparison.language,
            conditions: Conditions::default(),
            contenders: contenders.map(|one| one.label("library").into()).collect(),
            cases: cases.collect(),
        }
    }

    #[test]
    fn every_ratio_is_paired_within_a_round() {
        let all: Vec<_> = plan::on_page().iter().map(measurement).collect();

        let page = render(&render_traffic(TEMPLATE, &[]), &all);

        assert!(page.contains("which is 2.0 (0.50–3.0) times"), "{page}");
        assert_eq!(page.matches("2.0 (0.50–3.0)").count(), 61);
        assert!(!page.contains('{'), "{page}");
    }

    #[test]
    fn sale_table_has_one_figure_in_each_cell() {
        let all: Vec<_> = plan::on_page().iter().map(measurement).collect();

        let table = sale_table(&named(&all, "sale/")).replace(' ', "");

        assert_eq!(table.matches("|30||1.5|50|\n").count(), 4, "{table}");
        assert_eq!(table.matches("|20|2.0|1.5|50|\n").count(), 7, "{table}");
    }

    #[test]
    fn traffic_figures_come_from_the_results() {
        let json = r#"[{"load": 2,
            "requests": {"leasehold": 0.494, "polled": 0.5, "perfect_queue": 0.6},
            "writers": {"leasehold": 0.3, "polled": 0.1, "perfect_queue": 0.4}}]"#;
        let loads: Vec<LoadResult> = serde_json::from_str(json).unwrap();

        let page = render_traffic(TEMPLATE, &loads);

        assert!(
            page.replace(' ', "")
                .contains("|2×thelock'scapacity|49%|50%|60%|"),
            "{page}"
        );
        assert!(
            page.contains("10 % of the writers, and Leasehold 30 %"),
            "{page}"
        );
    }

    #[test]
    fn timeout_table_has_one_row_per_store() {
        let all: Vec<_> = plan::on_page().iter().map(measurement).collect();

        let table = timeout_table(&named(&all, "timeouts/")).replace(' ', "");

        let rows: Vec<&str> = table.lines().skip(2).collect();
        let peer = "20(10–60)|2.0(0.50–3.0)";
        assert_eq!(rows.len(), 4, "{table}");
        assert_eq!(rows[0], format!("|Redis|30(20–60)|{peer}|{peer}|"));
        assert_eq!(rows[3], format!("|etcd|30(20–60)|{peer}|||"));
    }

    #[test]
    fn table_without_a_loopback_row_names_its_columns() {
        let all: Vec<_> = plan::on_page().iter().map(measurement).collect();

        let table = client_table(&named(&all, "eviction/")).replace(' ', "");

        let columns = "|Roundtrip|1caller|64callers,ownlocks|16callers,onelock|\n";
        assert!(table.contains(columns), "{table}");
    }

    #[test]
    fn part_from_another_build_is_named() {
        let mut all: Vec<_> = plan::on_page().iter().map(measurement).collect();
        for one in &mut all {
            one.conditions.build = "old".into();
        }
        all[0].conditions.build = "new".into();

        assert_eq!(builds(&all), "old. For `sale/redis`, it was new");
    }

    #[test]
    fn range_with_equal_ends_is_omitted() {
        assert_eq!(with_range(&[1.46, 1.5, 1.54]), "1.5");
        assert_eq!(with_range(&[1.44, 1.5, 1.54]), "1.5 (1.4–1.5)");
    }

    #[test]
    fn both_readmes_get_a_case_that_is_lost() {
        let mut all: Vec<_> = plan::on_page().iter().map(measurement).collect();
        for round in &mut all[0].cases[0].rounds {
            round[FIRST_PEER].holds *= 10.0;
        }

        for (file, template) in readme::TEMPLATES {
            let old =
                fs::read_to_string(format!("{}/../../{file}", env!("CARGO_MANIFEST_DIR"))).unwrap();
            let figures = render(template, &all);

            let new = readme::replace_figures(&old, &figures).unwrap();

            assert!(
                new.contains("0.20 (0.050–0.30)") && !figures.contains('{'),
                "{figures}"
            );
            assert_eq!(new.lines().count(), old.lines().count());
        }
    }

    #[test]
    fn lowest_ratio_of_any_peer_is_named() {
        let mut all: Vec<_> = plan::on_page().iter().map(measurement).collect();
        for round in &mut all[2].cases[2].rounds {
            round[2].holds *= 100.0;
        }

        assert_eq!(
            lowest_ratio(&all),
            "The lowest is 0.020, against MariaDB's GET_LOCK (32 processes, one lock)."
        );
    }
}
