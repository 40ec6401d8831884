//! Formatting of counts, name lists and long strings for messages.

/// Limit for a text that is quoted in a list, or in another message.
pub const MAX_QUOTE_BYTES: usize = 256;

/// Formats a count with a regular English noun: `1 port`, `2 ports`.
pub fn format_count(number: usize, noun: &str) -> String {
    if number == 1 {
        format!("1 {noun}")
    } else {
        format!("{number} {noun}s")
    }
}

/// Truncates `text` to at most `max_bytes`, including the `…` that marks the truncation.
pub fn truncate_text(text: &str, max_bytes: usize) -> String {
    if text.len() <= max_bytes {
        return text.to_owned();
    }

    let end = text.floor_char_boundary(max_bytes.saturating_sub('…'.len_utf8()));
    let (kept, _) = text.split_at(end);
    format!("{kept}…")
}

/// Joins the first eight names with commas and appends `and N more` for the rest.
pub fn format_name_list(names: &[String]) -> String {
    const MAX_NAMES: usize = 8;

    match names.split_at_checked(MAX_NAMES) {
        Some((shown, rest)) if !rest.is_empty() => {
            format!("{} and {} more", shown.join(", "), rest.len())
        }
        _ => names.join(", "),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn truncates_at_char_boundary() {
        assert_eq!(truncate_text("ääää", 8), "ääää");
        assert_eq!(truncate_text("ääää", 7), "ää…");
    }
}
