//! Finds the invisible characters that text picks up when it is copied from a web page or a chat.
//!
//! Some of them are part of ordinary spelling in some scripts and of emoji, so their neighbours
//! decide.

/// Returns the first stray invisible character, and the text as it appears to a reader.
pub fn find_stray(text: &str) -> Option<(char, String)> {
    let chars: Vec<char> = text.chars().collect();
    let mut first = None;
    let mut visible = String::new();

    for (index, &c) in chars.iter().enumerate() {
        let before = index.checked_sub(1).map_or(' ', |index| chars[index]);
        let after = chars.get(index + 1).copied().unwrap_or(' ');
        if !is_invisible(c) || is_spelling(before, c, after) {
            visible.push(c);
            continue;
        }

        first.get_or_insert(c);
        if c.is_whitespace() {
            visible.push(' ');
        }
    }

    Some((first?, visible.trim().to_owned()))
}

/// Returns true for a character that has no glyph, or that looks like a plain space.
pub fn is_invisible(c: char) -> bool {
    matches!(
        c,
        '\u{80}'..='\u{a0}' // control characters and the no-break space
        | '\u{ad}' // the soft hyphen
        | '\u{34f}' // the combining grapheme joiner
        | '\u{61c}' // the Arabic letter mark
        | '\u{115f}' | '\u{1160}' | '\u{3164}' | '\u{ffa0}' // Hangul fillers
        | '\u{180e}' // the Mongolian vowel separator
        | '\u{2000}'..='\u{200f}' // spaces, joiners and direction marks
        | '\u{2028}'..='\u{202f}' // separators, direction controls and the narrow no-break space
        | '\u{205f}'..='\u{206f}' // the word joiner, invisible operators and isolates
        | '\u{fe00}'..='\u{fe0f}' // variation selectors
        | '\u{feff}' // the byte order mark
        | '\u{e0000}'..='\u{e007f}' // tags
    )
}

/// Returns true if the invisible character `c` has a purpose between these neighbours.
fn is_spelling(before: char, c: char, after: char) -> bool {
    let is_in_joining_script = uses_joiners(before) || uses_joiners(after);

    match c {
        '\u{200b}' => lacks_spaces(before) && lacks_spaces(after),
        '\u{34f}' | '\u{200c}' => is_in_joining_script,
        '\u{200d}' => is_in_joining_script || (is_symbol(before) && is_symbol(after)),
        '\u{180e}' | '\u{202f}' => matches!(after, '\u{1800}'..='\u{18af}'),
        // A keycap emoji starts with an ASCII character.
        '\u{fe00}'..='\u{fe0f}' => !before.is_ascii() || after == '\u{20e3}',
        // The flags of England, Scotland and Wales are a black flag followed by tags.
        '\u{e0000}'..='\u{e007f}' => matches!(before, '\u{1f3f4}' | '\u{e0000}'..='\u{e007f}'),
        _ => false,
    }
}

/// Returns true for Hebrew, Arabic, the Indic scripts and others whose letters change in context.
fn uses_joiners(c: char) -> bool {
    matches!(
        c,
        '\u{590}'..='\u{109f}'
        | '\u{1700}'..='\u{1cff}'
        | '\u{2d30}'..='\u{2d7f}'
        | '\u{a800}'..='\u{abff}'
        | '\u{fb1d}'..='\u{fdff}'
        | '\u{fe70}'..='\u{fefc}'
        | '\u{10000}'..='\u{1efff}'
    )
}

/// Returns true for Thai, Lao, Tibetan, Burmese and Khmer, where a zero-width space separates words.
fn lacks_spaces(c: char) -> bool {
    matches!(c, '\u{e00}'..='\u{109f}' | '\u{1780}'..='\u{17ff}')
}

/// Returns true for the parts of an emoji sequence.
fn is_symbol(c: char) -> bool {
    c >= '\u{2190}' && !c.is_alphanumeric()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pasted_character_is_found_and_removed() {
        for (text, stray, visible) in [
            ("report\u{200b}", '\u{200b}', "report"),
            ("\u{feff}report", '\u{feff}', "report"),
            ("re\u{ad}port", '\u{ad}', "report"),
            ("report\u{a0}", '\u{a0}', "report"),
            ("my\u{202f}job", '\u{202f}', "my job"),
            ("\u{202a}order:7\u{202c}", '\u{202a}', "order:7"),
            ("café\u{200d}", '\u{200d}', "café"),
            ("订单\u{200c}7", '\u{200c}', "订单7"),
            ("report\u{fe0f}", '\u{fe0f}', "report"),
            ("report\u{e0041}", '\u{e0041}', "report"),
            ("รายงาน\u{200b}", '\u{200b}', "รายงาน"),
            ("❤\u{fe0f}\u{2060}", '\u{2060}', "❤\u{fe0f}"),
        ] {
            assert_eq!(find_stray(text), Some((stray, visible.into())), "{text:?}");
        }
    }

    #[test]
    fn ordinary_spelling_and_emoji_are_accepted() {
        for text in [
            "nightly report",
            "größe:e\u{301}",
            "订单:7",
            "夜間\u{3000}処理",
            "葛\u{e0100}城",
            "주문",
            "הזמנה",
            "سفارش\u{200c}ها",
            "PDF\u{200c}ها",
            "क्\u{200d}ष",
            "ශ්\u{200d}රී",
            "അവന്\u{200d}",
            "ការ\u{200b}ងារ",
            "ᠮᠣᠩᠭᠣᠯ\u{202f}ᠤᠨ",
            "deploy🚀",
            "👩🏽\u{200d}💻",
            "🏳\u{fe0f}\u{200d}🌈",
            "🙂\u{200d}↔\u{fe0f}",
            "©\u{fe0f}",
            "1\u{fe0f}\u{20e3}",
            "🏴\u{e0067}\u{e0062}\u{e0073}\u{e0063}\u{e0074}\u{e007f}",
        ] {
            assert_eq!(find_stray(text), None, "{text:?}");
        }
    }
}
