//! Checks the links to and between the documentation pages.

use std::path::Path;

use test_support::repository_root;

use crate::{find_files, read};

/// Converts a heading to the anchor that GitHub generates for it.
fn anchor_for(heading: &str) -> String {
    let mut anchor = heading.trim().to_lowercase().replace(' ', "-");
    anchor.retain(|c| c.is_alphanumeric() || c == '-' || c == '_');
    anchor
}

fn has_anchor(page: &Path, anchor: &str) -> bool {
    read(page)
        .lines()
        .filter(|line| line.starts_with('#'))
        .any(|line| anchor_for(line.trim_start_matches('#')) == anchor)
}

/// Returns the targets of all Markdown links that have no URL scheme.
fn relative_links(markdown: &str) -> impl Iterator<Item = &str> {
    markdown
        .split("](")
        .skip(1)
        .filter_map(|rest| rest.split(')').next())
        .filter(|link| !link.contains(':'))
}

#[test]
fn runbook_links_resolve() {
    let alerts = read("chart/files/alerts.yaml");
    let runbooks: Vec<_> = alerts
        .lines()
        .filter_map(|line| line.trim().strip_prefix("runbook: "))
        .collect();
    assert!(runbooks.len() > 5, "found only {runbooks:?}");

    for runbook in runbooks {
        let (page, anchor) = runbook.split_once('#').unwrap();
        assert!(
            has_anchor(Path::new(page), anchor),
            "{runbook}: no such heading"
        );
    }
}

#[test]
fn markdown_links_resolve() {
    let mut pages = find_files("docs", "md");
    for readme in ["README.md", "hooks/README.md", "tests/lab/README.md"] {
        pages.push(repository_root().join(readme));
    }

    let mut checked = 0;
    for page in &pages {
        for link in relative_links(&read(page)) {
            let (file, anchor) = link.split_once('#').unwrap_or((link, ""));
            let target = if file.is_empty() {
                page.clone()
            } else {
                page.parent().unwrap().join(file)
            };

            let page = page.display();
            assert!(target.exists(), "{page}: {link}: no such file");
            assert!(
                anchor.is_empty() || has_anchor(&target, anchor),
                "{page}: {link}: no such heading"
            );
            checked += 1;
        }
    }
    assert!(checked > 50, "found only {checked} links");
}
