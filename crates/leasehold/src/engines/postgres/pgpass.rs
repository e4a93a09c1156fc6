//! The password file of libpq: `~/.pgpass`, or the one that `PGPASSFILE` names.

use crate::net::file;
use crate::runtime::system::user_paths;
use std::path::Path;

/// Returns the password of the first line that matches host, port, database and user. Like libpq,
/// it ignores a file that other users may access.
pub(super) fn find_password(path: &Path, keys: [&str; 4]) -> Option<Vec<u8>> {
    let is_private =
        |metadata: std::fs::Metadata| metadata.is_file() && user_paths::is_private(&metadata);
    let text = path
        .metadata()
        .is_ok_and(is_private)
        .then(|| file::read_text(path))?
        .ok()?;
    text.lines()
        .find_map(|line| match_line(line, keys))
        .map(Into::into)
}

/// Reads `HOST:PORT:DATABASE:USER:PASSWORD`. `*` matches anything; a backslash escapes a character.
fn match_line(mut line: &str, keys: [&str; 4]) -> Option<String> {
    for (index, key) in keys.into_iter().enumerate() {
        let (value, rest) = split_field(line);
        let is_socket = index == 0 && key.starts_with('/') && value == "localhost";
        if !(line.starts_with("*:") || value == key || is_socket) {
            return None;
        }
        line = rest?;
    }

    Some(split_field(line).0)
}

/// Returns the first field, and what follows its colon.
fn split_field(text: &str) -> (String, Option<&str>) {
    let mut chars = text.chars();
    let mut value = String::new();
    while let Some(c) = chars.next() {
        match c {
            ':' => return (value, Some(chars.as_str())),
            '\\' => value.push(chars.next().unwrap_or(c)),
            _ => value.push(c),
        }
    }
    (value, None)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;

    #[test]
    fn first_matching_line_provides_password() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let lines =
            "# h:1:d:u:no\nh:1:d:u\nh:1:d:u:a\\:b\\\\\r\nlocalhost:*:*:u:local\n*:*:*:u:any\n";
        fs::write(file.path(), lines).unwrap();
        let lookup = |keys| {
            find_password(file.path(), keys).map(|password| String::from_utf8(password).unwrap())
        };

        assert_eq!(lookup(["h", "1", "d", "u"]).unwrap(), "a:b\\");
        assert_eq!(lookup(["/run/postgresql", "1", "d", "u"]).unwrap(), "local");
        assert_eq!(lookup(["h", "2", "d", "u"]).unwrap(), "any");
        assert_eq!(lookup(["h", "1", "d", "other"]), None);
    }

    #[cfg(unix)]
    #[test]
    fn world_readable_file_is_ignored() {
        use std::os::unix::fs::PermissionsExt;
        let file = tempfile::NamedTempFile::new().unwrap();
        fs::write(file.path(), "*:*:*:u:any\n").unwrap();
        fs::set_permissions(file.path(), fs::Permissions::from_mode(0o644)).unwrap();

        assert_eq!(find_password(file.path(), ["h", "1", "d", "u"]), None);
    }
}
