//! Metrics as a Prometheus server reads them, and a client for `leasehold serve`.

use super::{Process, TestDir, wait_for};
use prometheus_parse::{Sample, Scrape, Value};
use std::collections::HashSet;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::process::Command;
use std::time::Duration;

pub struct Metrics {
    samples: Vec<Sample>,
}

impl Metrics {
    /// Panics on an invalid line or a duplicate series, for which Prometheus would reject the
    /// scrape.
    pub fn parse(text: &str) -> Metrics {
        let lines: Vec<&str> = text
            .lines()
            .filter(|line| !line.is_empty() && !line.starts_with('#'))
            .collect();
        let series: HashSet<&str> = lines
            .iter()
            .map(|line| line.rsplit_once(' ').unwrap().0)
            .collect();
        assert_eq!(series.len(), lines.len(), "duplicate series:\n{text}");
        let parsed = Scrape::parse(text.lines().map(|line| Ok(line.to_owned()))).unwrap();
        let line_counts = parsed.samples.iter().map(|sample| match &sample.value {
            Value::Histogram(buckets) => buckets.len(),
            _ => 1,
        });
        assert_eq!(
            line_counts.sum::<usize>(),
            lines.len(),
            "a line is invalid:\n{text}"
        );
        assert!(text.ends_with('\n'), "the final newline is missing");
        Metrics {
            samples: parsed.samples,
        }
    }

    /// Returns the value of the series that has only this label, or no label for `None`.
    pub fn find(&self, name: &str, label: Option<(&str, &str)>) -> Option<f64> {
        let has_label = |sample: &&Sample| match label {
            Some((key, value)) => sample.labels.len() == 1 && sample.labels.get(key) == Some(value),
            None => sample.labels.is_empty(),
        };
        let sample = self
            .samples
            .iter()
            .filter(|sample| sample.metric == name)
            .find(has_label)?;
        match sample.value {
            Value::Counter(value) | Value::Gauge(value) | Value::Untyped(value) => Some(value),
            ref other => panic!("{name} is {other:?}"),
        }
    }

    pub fn get(&self, name: &str) -> f64 {
        self.find(name, None)
            .unwrap_or_else(|| panic!("there is no {name}"))
    }

    pub fn for_lock(&self, name: &str, resource: &str) -> Option<f64> {
        self.find(name, Some(("resource", resource)))
    }
}

#[derive(Debug)]
pub struct HttpResponse {
    pub status: u16,
    pub head: String,
    pub body: String,
}

/// A `leasehold serve` on a free port.
pub struct ServeProcess {
    pub process: Process,
    pub address: SocketAddr,
}

impl ServeProcess {
    /// Starts the server, and reads its address from its stderr.
    pub fn start(dir: &TestDir, mut command: Command) -> ServeProcess {
        command.args(["--listen", "127.0.0.1:0"]);
        let process = dir.start_command("serve", command);
        let address = wait_for("an address", || {
            let text = dir.read("serve.err");
            let rest = text.split_once("http://")?.1;
            rest.split_once("/metrics")?.0.parse().ok()
        });
        ServeProcess { process, address }
    }

    pub fn request(&self, method: &str, path: &str) -> HttpResponse {
        self.send(method, path, &["Host: a"])
    }

    /// Reads until the connection closes, so it must not be used for an event stream.
    pub fn send(&self, method: &str, path: &str, headers: &[&str]) -> HttpResponse {
        let mut socket = TcpStream::connect(self.address).unwrap();
        socket.set_read_timeout(Some(super::STEP_TIMEOUT)).unwrap();
        let headers = headers.join("\r\n");
        write!(
            socket,
            "{method} {path} HTTP/1.1\r\n{headers}\r\nConnection: close\r\n\r\n"
        )
        .unwrap();
        let mut text = String::new();
        socket.read_to_string(&mut text).unwrap();
        let (head, body) = text.split_once("\r\n\r\n").unwrap();
        HttpResponse {
            status: head.split(' ').nth(1).unwrap().parse().unwrap(),
            head: head.into(),
            body: body.into(),
        }
    }

    /// Returns the first event of the dashboard's stream for this query.
    pub fn event(&self, query: &str) -> serde_json::Value {
        let mut socket = TcpStream::connect(self.address).unwrap();
        socket.set_read_timeout(Some(super::STEP_TIMEOUT)).unwrap();
        let host = self.address;
        write!(
            socket,
            "GET /events?{query} HTTP/1.1\r\nHost: {host}\r\n\r\n"
        )
        .unwrap();

        let mut lines = BufReader::new(socket).lines().map(Result::unwrap);
        let event = lines.find(|line| line.starts_with("data: ")).unwrap();
        serde_json::from_str(&event["data: ".len()..]).unwrap()
    }

    pub fn metrics(&self) -> Metrics {
        let response = self.request("GET", "/metrics");
        assert_eq!(response.status, 200, "{response:?}");
        Metrics::parse(&response.body)
    }

    /// Stops the server with this signal, and returns how long that took.
    pub fn stop(&mut self, signal: &str) -> Duration {
        let started = std::time::Instant::now();
        self.process.signal(signal);
        assert_eq!(self.process.wait().code(), Some(0));
        started.elapsed()
    }
}
