//! The password file of libpq: `~/.pgpass`, or the one that `PGPASSFILE` names.

use crate::net::file;
use crate::world::system::user_paths;
use std::path::Path;

/// Returns the password of the first line that matches host, port, database and user. Like libpq,
/// it ignores a file that other users may access.
pub(super) fn password(path: &Path, wanted: [&str; 4]) -> Option<Vec<u8>> {
    let is_private = |it: std::fs::Metadata| it.is_file() && user_paths::is_private(&it);
    let text = path.metadata().is_ok_and(is_private).then(|| file::read_text(path))?.ok()?;
    text.lines().find_map(|line| in_line(line, wanted)).map(Into::into)
}

/// Reads `HOST:PORT:DATABASE:USER:PASSWORD`. `*` matches anything; a backslash escapes a character.
fn in_line(mut line: &str, wanted: [&str; 4]) -> Option<String> {
    for (at, wanted) in wanted.into_iter().enumerate() {
        let (value, rest) = field(line);
        let is_socket = at == 0 && wanted.starts_with('/') && value == "localhost";
        if !(line.starts_with("*:") || value == wanted || is_socket) {
            return None;
        }
        line = rest?;
    }
    Some(field(line).0)
}

/// Returns the first field, and what follows its colon.
fn field(text: &str) -> (String, Option<&str>) {
    let (mut chars, mut value) = (text.chars(), String::new());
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
    fn the_first_matching_line_of_a_private_file_has_the_password() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let lines =
            "# h:1:d:u:no\nh:1:d:u\nh:1:d:u:a\\:b\\\\\r\nlocalhost:*:*:u:local\n*:*:*:u:any\n";
        fs::write(file.path(), lines).unwrap();
        let found = |wanted| password(file.path(), wanted).map(|it| String::from_utf8(it).unwrap());

        assert_eq!(found(["h", "1", "d", "u"]).unwrap(), "a:b\\");
        assert_eq!(found(["/run/postgresql", "1", "d", "u"]).unwrap(), "local");
        assert_eq!(found(["h", "2", "d", "u"]).unwrap(), "any");
        assert_eq!(found(["h", "1", "d", "other"]), None);
    }

    #[cfg(unix)]
    #[test]
    fn a_file_that_others_may_read_is_ignored() {
        use std::os::unix::fs::PermissionsExt;
        let file = tempfile::NamedTempFile::new().unwrap();
        fs::write(file.path(), "*:*:*:u:any\n").unwrap();
        fs::set_permissions(file.path(), fs::Permissions::from_mode(0o644)).unwrap();

        assert_eq!(password(file.path(), ["h", "1", "d", "u"]), None);
    }
}
