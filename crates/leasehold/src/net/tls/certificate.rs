//! The parts of an X.509 certificate that WebPKI does not tell.

use rustls::pki_types::SignatureVerificationAlgorithm;

/// Tags of ASN.1.
const BOOLEAN: u8 = 0x01;
const INTEGER: u8 = 0x02;
const BITS: u8 = 0x03;
const BYTES: u8 = 0x04;
const OBJECT: u8 = 0x06;
const SHORT_TIME: u8 = 0x17;
const LONG_TIME: u8 = 0x18;
const SEQUENCE: u8 = 0x30;
const SET: u8 = 0x31;
const VERSION: u8 = 0xa0;
const EXTENSIONS: u8 = 0xa3;

/// Object identifiers: of a common name, 2.5.4.3, and of extensions, 2.5.29.
const COMMON_NAME: [u8; 3] = [0x55, 0x04, 0x03];
const KEY_USAGE: [u8; 3] = [0x55, 0x1d, 0x0f];
const BASIC_CONSTRAINTS: [u8; 3] = [0x55, 0x1d, 0x13];
const NAME_CONSTRAINTS: [u8; 3] = [0x55, 0x1d, 0x1e];

/// A certificate.
pub(crate) struct X509<'a> {
    /// True for version 1, which has no extensions.
    pub(super) is_old: bool,
    /// What its issuer has signed, how, and the signature.
    pub(super) signed: &'a [u8],
    pub(crate) algorithm: &'a [u8],
    pub(super) signature: &'a [u8],
    pub(super) issuer: &'a [u8],
    pub(super) subject: &'a [u8],
    /// Its first and its last second, since 1970.
    valid: (u64, u64),
    /// The kind of its key, and the key.
    key: (&'a [u8], &'a [u8]),
    /// What it may sign.
    authority: Authority,
}

/// What a certificate may sign.
#[derive(Clone, Copy, Default)]
struct Authority {
    /// True for `CA:TRUE`.
    is_any: bool,
    /// How many authorities may be between it and a server.
    most_below: Option<usize>,
    /// True if it may sign some certificates only, by rules that are not read here.
    is_limited: bool,
}

impl<'a> X509<'a> {
    /// Reads a certificate. `None` if it has another form.
    pub(crate) fn read(mut der: &'a [u8]) -> Option<X509<'a>> {
        let mut certificate = take(&mut der, SEQUENCE)?;
        let whole = certificate;
        let mut fields = take(&mut certificate, SEQUENCE)?;
        let signed = &whole[..whole.len() - certificate.len()];
        let algorithm = take(&mut certificate, SEQUENCE)?;
        let signature = bits(&mut certificate)?;
        let is_old = take(&mut fields, VERSION).is_none();
        take(&mut fields, INTEGER)?;
        take(&mut fields, SEQUENCE)?;
        let issuer = take(&mut fields, SEQUENCE)?;
        let mut times = take(&mut fields, SEQUENCE)?;
        let valid = (time(&mut times)?, time(&mut times)?);
        let subject = take(&mut fields, SEQUENCE)?;
        let mut key = take(&mut fields, SEQUENCE)?;
        let key = (take(&mut key, SEQUENCE)?, bits(&mut key)?);
        let authority = if is_old {
            // It says nothing. A root of that time has signed itself.
            Authority { is_any: issuer == subject, ..Authority::default() }
        } else {
            authority(fields).unwrap_or_default()
        };
        Some(X509 { is_old, signed, algorithm, signature, issuer, subject, valid, key, authority })
    }

    /// True if it may sign other certificates.
    pub(super) fn is_authority(&self) -> bool {
        self.authority.is_any
    }

    /// True if it may sign any certificate that has `count` authorities below it.
    pub(super) fn may_sign_above(&self, count: usize) -> bool {
        let Authority { is_any, most_below, is_limited } = self.authority;
        is_any && !is_limited && most_below.is_none_or(|most| count <= most)
    }

    /// True if the key of this certificate has made a signature.
    pub(super) fn has_signed(
        &self,
        message: &[u8],
        signature: &[u8],
        algorithm: &dyn SignatureVerificationAlgorithm,
    ) -> bool {
        let (kind, key) = self.key;
        algorithm.public_key_alg_id()[..] == *kind
            && algorithm.verify_signature(key, message, signature).is_ok()
    }

    /// True if it is valid at a second since 1970.
    pub(super) fn is_valid_at(&self, second: u64) -> bool {
        (self.valid.0..=self.valid.1).contains(&second)
    }

    /// True if its subject has this common name.
    pub(super) fn is_called(&self, name: &str) -> bool {
        let mut parts = self.subject;
        while let Some(mut part) = take(&mut parts, SET) {
            while let Some(mut pair) = take(&mut part, SEQUENCE) {
                let is_name = take(&mut pair, OBJECT) == Some(&COMMON_NAME[..]);
                // The texts of certificates have several tags, all with one byte for an ASCII letter.
                let tag = pair.first().copied();
                let text = tag.and_then(|tag| take(&mut pair, tag));
                if is_name && text.is_some_and(|text| text.eq_ignore_ascii_case(name.as_bytes())) {
                    return true;
                }
            }
        }
        false
    }
}

/// Reads the extensions at the end of a certificate. `None` if there are none, or they have another
/// form.
fn authority(mut rest: &[u8]) -> Option<Authority> {
    let mut extensions = take(&mut rest, EXTENSIONS)?;
    let mut extensions = take(&mut extensions, SEQUENCE)?;
    let mut authority = Authority::default();
    while let Some(mut extension) = take(&mut extensions, SEQUENCE) {
        let id = take(&mut extension, OBJECT)?;
        let must_be_known = take(&mut extension, BOOLEAN).is_some();
        let mut content = take(&mut extension, BYTES)?;
        if *id == BASIC_CONSTRAINTS {
            let mut limits = take(&mut content, SEQUENCE)?;
            authority.is_any = take(&mut limits, BOOLEAN).is_some_and(|value| *value == [0xff]);
            let most = take(&mut limits, INTEGER);
            authority.most_below = most.map(|most| most.last().copied().map_or(0, usize::from));
        } else if *id == NAME_CONSTRAINTS || (must_be_known && *id != KEY_USAGE) {
            authority.is_limited = true;
        }
    }
    Some(authority)
}

/// Takes the next value off if it has this tag. Returns its content.
fn take<'a>(rest: &mut &'a [u8], tag: u8) -> Option<&'a [u8]> {
    let whole = *rest;
    let (&found, &first) = (whole.first()?, whole.get(1)?);
    let (begin, length) = match usize::from(first) {
        length @ 0..=0x7f => (2, length),
        // So many bytes of the length follow.
        count @ 0x81..=0x83 => {
            let bytes = whole.get(2..count - 0x80 + 2)?;
            let length = bytes.iter().fold(0, |length, byte| (length << 8) | usize::from(*byte));
            (2 + bytes.len(), length)
        }
        // 0x80 is a length that is not known, which certificates may not have.
        _ => return None,
    };
    let content = whole.get(begin..begin + length)?;
    if found != tag {
        return None;
    }
    *rest = &whole[begin + length..];
    Some(content)
}

/// Takes whole bytes.
fn bits<'a>(rest: &mut &'a [u8]) -> Option<&'a [u8]> {
    take(rest, BITS)?.strip_prefix(&[0])
}

/// Takes a time, as seconds since 1970: `YYMMDDHHMMSSZ`, from 2050 on with four digits of the year.
fn time(rest: &mut &[u8]) -> Option<u64> {
    let (text, is_short) = match take(rest, SHORT_TIME) {
        Some(text) => (text, true),
        None => (take(rest, LONG_TIME)?, false),
    };
    let text = std::str::from_utf8(text).ok()?.strip_suffix('Z')?;
    let (year, text) = text.split_at_checked(if is_short { 2 } else { 4 })?;
    let year = year.parse::<u64>().ok()?;
    let year = if is_short { year + if year < 50 { 2000 } else { 1900 } } else { year };
    let number = |at: usize| text.get(2 * at..2 * at + 2)?.parse::<u64>().ok();
    let (month, day) = (number(0)?, number(1)?);
    let seconds = number(2)? * 3600 + number(3)? * 60 + number(4)?;
    // Years that begin in March end with their leap day.
    let (year, month) =
        if month > 2 { (year, month - 3) } else { (year.checked_sub(1)?, month + 9) };
    let days = year * 365 + year / 4 - year / 100 + year / 400 + (month * 153 + 2) / 5 + day;
    Some(days.checked_sub(719_469)? * 86_400 + seconds)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn seconds(text: &str) -> Option<u64> {
        let tag = if text.len() == 13 { SHORT_TIME } else { LONG_TIME };
        time(&mut &[&[tag, text.len() as u8][..], text.as_bytes()].concat()[..])
    }

    #[test]
    fn a_time_is_read_with_its_leap_days() {
        assert_eq!(seconds("700101000000Z"), Some(0));
        assert_eq!(seconds("000229120000Z"), Some(951_825_600));
        assert_eq!(seconds("251231235959Z"), Some(1_767_225_599));
        assert_eq!(seconds("20500301000000Z"), Some(2_529_705_600));
        assert_eq!(seconds("691231235959Z"), None);
        assert_eq!(seconds("2x0101000000Z"), None);
    }

    #[test]
    fn an_authority_is_read_with_its_limits() {
        let der = |tag: u8, content: Vec<u8>| [vec![tag, content.len() as u8], content].concat();
        let extension = |id: [u8; 3], value: Vec<u8>| {
            der(SEQUENCE, [der(OBJECT, id.to_vec()), der(BYTES, value)].concat())
        };
        let limits = |fields: &[u8]| extension(BASIC_CONSTRAINTS, der(SEQUENCE, fields.to_vec()));
        let read = |extensions: Vec<u8>| {
            let read = authority(&der(EXTENSIONS, der(SEQUENCE, extensions))).unwrap();
            (read.is_any, read.most_below, read.is_limited)
        };

        assert_eq!(read(limits(&[])), (false, None, false));
        assert_eq!(read(limits(&[BOOLEAN, 1, 0xff])), (true, None, false));
        assert_eq!(read(limits(&[BOOLEAN, 1, 0xff, INTEGER, 1, 2])), (true, Some(2), false));
        let names = extension(NAME_CONSTRAINTS, Vec::new());
        assert_eq!(read([names, limits(&[BOOLEAN, 1, 0xff])].concat()), (true, None, true));
    }

    #[test]
    fn a_broken_certificate_is_none() {
        for length in 0..40 {
            assert!(X509::read(&vec![SEQUENCE; length]).is_none());
            let endless = [&[SEQUENCE, 0x83, 0xff, 0xff, 0xff][..], &vec![0; length]].concat();
            assert!(X509::read(&endless).is_none());
        }
    }
}
