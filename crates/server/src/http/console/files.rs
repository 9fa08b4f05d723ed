//! The files of the console's page. They are embedded as they are written.

/// A file of the page.
#[derive(Clone, Copy, Debug)]
pub(super) struct File {
    /// The value of the header `Content-Type`.
    pub(super) content_type: &'static str,
    /// The content.
    pub(super) body: &'static str,
}

/// Returns the file with this name.
pub(super) fn file(name: &str) -> Option<File> {
    let (_, body) = FILES.iter().find(|(known, _)| *known == name)?;
    let content_type = match name.rsplit('.').next()? {
        "js" => "text/javascript; charset=utf-8",
        "css" => "text/css; charset=utf-8",
        "svg" => "image/svg+xml",
        _ => "text/html; charset=utf-8",
    };
    Some(File { content_type, body })
}

/// Embeds files by their names.
macro_rules! files {
    ($($name:literal)+) => {
        &[$(($name, include_str!(concat!("../../../console/page/", $name)))),+]
    };
}

const FILES: &[(&str, &str)] = files! {
    "index.html"
    "activity.js"
    "alarms.js"
    "api.js"
    "busiest.js"
    "bytes.js"
    "changes.js"
    "charts.js"
    "cluster.js"
    "confirm.js"
    "dialog.js"
    "diff.js"
    "dom.js"
    "events.js"
    "fields.js"
    "findings.js"
    "health.js"
    "history.js"
    "icon.svg"
    "json.js"
    "key.js"
    "keys.js"
    "kubernetes-fields.js"
    "kubernetes.js"
    "leases.js"
    "login.js"
    "main.js"
    "members.js"
    "overview.js"
    "permitted.js"
    "quotas.js"
    "repeat.js"
    "rights.js"
    "route.js"
    "settings.js"
    "space.js"
    "standby.js"
    "stream.js"
    "style.css"
    "tree.js"
    "units.js"
    "users.js"
    "value.js"
    "view.js"
    "watch.js"
};

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_file_of_the_page_is_embedded() {
        let page = std::fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/console/page")).unwrap();
        let mut names: Vec<String> =
            page.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect();
        names.sort();
        let mut listed: Vec<&str> = FILES.iter().map(|(name, _)| *name).collect();
        listed.sort_unstable();
        assert_eq!(listed, names);
    }
}
