//! The files of a unit, as `systemctl cat` prints them.

#[derive(Clone, Debug)]
pub(super) struct UnitText {
    /// The path and the text of the unit, and then of its drop-ins in the order of their names.
    files: Vec<(String, String)>,
}

impl UnitText {
    pub(super) fn parse(text: &str) -> Self {
        let mut files = vec![(String::new(), String::new())];
        let mut may_begin = true;
        for line in text.lines() {
            let is_path = |path: &&str| {
                path.starts_with('/') && [".service", ".conf"].iter().any(|end| path.ends_with(end))
            };
            if let Some(path) = line.strip_prefix("# ").filter(|path| may_begin && is_path(path)) {
                files.push((path.to_owned(), String::new()));
            } else if let Some((_, text)) = files.last_mut() {
                text.extend([line, "\n"]);
            }
            may_begin = line.is_empty();
        }
        Self { files }
    }

    pub(super) fn drop_in(&self, name: &str) -> Option<&str> {
        self.files.iter().find(|(path, _)| drop_in_name(path) == Some(name)).map(|(_, text)| text.trim_end())
    }

    pub(super) fn without(mut self, name: &str) -> Self {
        self.files.retain(|(path, _)| drop_in_name(path) != Some(name));
        self
    }

    /// Adds or replaces a drop-in. `path` is the file that a message names for it.
    pub(super) fn with(self, name: &str, path: String, text: String) -> Self {
        let mut files = self.without(name).files;
        let place = files.iter().position(|(path, _)| drop_in_name(path) > Some(name));
        files.insert(place.unwrap_or(files.len()), (path, text));
        Self { files }
    }

    /// The values of a directive since an empty one has reset them, each with its file.
    pub(super) fn values(&self, directive: &str) -> Vec<(&str, String)> {
        let mut values = Vec::new();
        for (path, text) in &self.files {
            let lines = text.lines().map(str::trim).filter(|line| !line.starts_with(['#', ';']));
            let joined = lines.collect::<Vec<_>>().join("\n").replace("\\\n", " ");
            for line in joined.lines() {
                match line
                    .strip_prefix(directive)
                    .and_then(|rest| rest.trim_start().strip_prefix('='))
                    .map(str::trim)
                {
                    Some("") => values.clear(),
                    Some(value) => values.push((&**path, value.to_owned())),
                    None => {}
                }
            }
        }
        values
    }
}

fn drop_in_name(path: &str) -> Option<&str> {
    path.rsplit_once(".d/").map(|(_, name)| name)
}
