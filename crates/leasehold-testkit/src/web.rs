//! A small HTTP server for tests.

use std::collections::HashMap;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::Arc;
use std::thread;

/// An HTTP request.
pub struct WebRequest {
    /// The method, such as `GET`.
    pub method: String,
    /// The path, including the query.
    pub path: String,
    /// The headers, by lower-case name.
    pub headers: HashMap<String, String>,
    /// The body.
    pub body: String,
}

/// The response head (a status, optionally followed by header lines) and the body.
pub type WebResponse = (String, String);

/// Starts a server with one fixed response head for `GET` and one for the rest. Returns its port.
pub fn serve_fixed_responses(get_head: &'static str, other_head: &'static str) -> u16 {
    serve_with(move |request| {
        let head = if request.method == "GET" {
            get_head
        } else {
            other_head
        };
        (head.to_owned(), String::new())
    })
}

/// Starts a server that runs until this process exits. Returns its port.
pub fn serve_with(handler: impl Fn(&WebRequest) -> WebResponse + Send + Sync + 'static) -> u16 {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = listener.local_addr().unwrap().port();
    let handler = Arc::new(handler);
    thread::spawn(move || {
        for client in listener.incoming() {
            let handler = Arc::clone(&handler);
            // A client may disconnect at any time.
            thread::spawn(move || serve(&client.unwrap(), &*handler));
        }
    });
    port
}

fn serve(mut client: &TcpStream, handler: &impl Fn(&WebRequest) -> WebResponse) -> Option<()> {
    let mut requests = BufReader::new(client);
    loop {
        let (head, body) = handler(&read_request(&mut requests)?);
        let response = format!(
            "HTTP/1.1 {head}\r\nContent-Length: {}\r\n\r\n{body}",
            body.len()
        );
        client.write_all(response.as_bytes()).ok()?;
    }
}

fn read_request(requests: &mut BufReader<&TcpStream>) -> Option<WebRequest> {
    let mut lines = requests
        .lines()
        .map_while(Result::ok)
        .take_while(|line| !line.is_empty());
    let request_line = lines.next()?;
    let parse_header = |line: String| {
        line.split_once(':')
            .map(|(name, value)| (name.to_lowercase(), value.trim().to_owned()))
    };
    let headers: HashMap<String, String> = lines.filter_map(parse_header).collect();
    let length = headers
        .get("content-length")
        .map_or(Some(0), |length| length.parse().ok())?;
    let mut body = String::new();
    requests.take(length).read_to_string(&mut body).ok()?;
    let mut parts = request_line.split(' ').map(str::to_owned);
    Some(WebRequest {
        method: parts.next()?,
        path: parts.next()?,
        headers,
        body,
    })
}
