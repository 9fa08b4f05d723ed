//! The tables of `top`, cut to the size of a terminal.

use api::etcdrs::v1::{ClientLoad, ClusterLoadResponse, Heat, KeyLoad};

use crate::command::du::printable;
use crate::go;
use crate::printer::si;

/// The maximum number of clients in the table, which leave room for the keys.
const CLIENTS_MAX: usize = 5;
/// The columns with figures. The table of the clients lacks the last one.
const TITLES: [&str; 5] = [" READS/S", "WRITES/S", "REFUSED/S", " BYTES/S", "WATCHERS"];
/// A narrow terminal drops figures to keep this much room for the names.
const NAME_COLUMNS_MIN: usize = 16;
const ELLIPSIS: &str = "...";

/// The room for the tables.
#[derive(Clone, Copy, Debug)]
pub(super) struct Screen {
    pub(super) lines: usize,
    pub(super) columns: usize,
}

impl Screen {
    pub(super) const UNLIMITED: Self = Self { lines: usize::MAX, columns: usize::MAX };

    /// The current size of stdout. A serial console reports none.
    pub(super) fn of_terminal() -> Self {
        match rustix::termios::tcgetwinsize(std::io::stdout()) {
            Ok(size) if size.ws_row > 0 && size.ws_col > 0 => {
                Self { lines: size.ws_row.into(), columns: size.ws_col.into() }
            }
            _ => Self { lines: 24, columns: 80 },
        }
    }

    /// Both tables. If they compete for lines, the clients get at most half.
    pub(super) fn tables(self, ClusterLoadResponse { entries, clients, .. }: &ClusterLoadResponse) -> String {
        let room = (self.lines / 2).max(self.lines.saturating_sub(1 + entries.len()));
        let clients = self.clients(&clients[..clients.len().min(CLIENTS_MAX).min(room.saturating_sub(2))]);
        let room = self.lines - clients.lines().count();
        self.keys(&entries[..entries.len().min(room.saturating_sub(1))]) + &clients
    }

    fn keys(self, entries: &[KeyLoad]) -> String {
        let mut table = self.line(&TITLES, "KEY/PREFIX");
        for KeyLoad { heat, refused } in entries {
            let Some(Heat { prefix, reads, writes, bytes, watchers, .. }) = heat else { continue };
            let figures =
                [rate(*reads), rate(*writes), rate(*refused), traffic(*bytes), watchers.to_string()];
            table += &self.line(&figures, &printable(prefix));
        }
        table
    }

    /// The table of the clients after an empty line; nothing if there are none.
    fn clients(self, clients: &[ClientLoad]) -> String {
        if clients.is_empty() {
            return String::new();
        }
        let name = |name: &str| if name.is_empty() { "-".to_owned() } else { go::printable(name.as_bytes()) };
        let width =
            clients.iter().map(|client| name(&client.address).len()).fold("ADDRESS".len(), usize::max);
        let mut table = format!("\n{}", self.line(&TITLES[..4], &format!("{:width$}  USER", "ADDRESS")));
        for ClientLoad { user, address, reads, writes, refused, bytes } in clients {
            let figures = [rate(*reads), rate(*writes), rate(*refused), traffic(*bytes)];
            table += &self.line(&figures, &format!("{:width$}  {}", name(address), name(user)));
        }
        table
    }

    fn line(self, figures: &[impl AsRef<str>], name: &str) -> String {
        let mut line = String::new();
        let mut needed = NAME_COLUMNS_MIN;
        for (figure, title) in figures.iter().zip(TITLES) {
            needed += title.len() + 2;
            if needed <= self.columns {
                line += &format!("{:>1$}  ", figure.as_ref(), title.len());
            }
        }
        format!("{line}{}\n", shorten(name, self.columns.saturating_sub(line.len())))
    }
}

/// Cuts the middle out of a text that is too wide, because keys differ most at their ends.
pub(super) fn shorten(text: &str, columns: usize) -> String {
    if text.chars().map(width).sum::<usize>() <= columns {
        return text.to_owned();
    }
    let ellipsis = &ELLIPSIS[..columns.min(ELLIPSIS.len())];
    let room = columns - ellipsis.len();
    let start = bytes_within(text.chars(), room / 3);
    let end = bytes_within(text.chars().rev(), room - room / 3);
    [&text[..start], ellipsis, &text[text.len() - end..]].concat()
}

/// The length of the first characters that fit into these columns.
fn bytes_within(text: impl Iterator<Item = char>, columns: usize) -> usize {
    let fitting = text.scan(columns, |left, c| {
        *left = left.checked_sub(width(c))?;
        Some(c.len_utf8())
    });
    fitting.sum()
}

/// The most columns that a character may take. The wide ones begin with Hangul.
fn width(c: char) -> usize {
    if c < '\u{1100}' { 1 } else { 2 }
}

#[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "it is not negative")]
fn traffic(bytes: f64) -> String {
    si(bytes.round() as u64)
}

/// A rate with one decimal below ten.
fn rate(rate: f64) -> String {
    let decimals = usize::from(rate > 0.0 && rate < 9.95);
    format!("{rate:.decimals$}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rates_have_a_decimal_only_below_ten() {
        let entries = [
            Heat { prefix: "/a/".into(), reads: 0.25, writes: 1234.5, bytes: 12_345.6, ..Heat::default() },
            Heat { prefix: "b\n".into(), is_key: true, reads: 9.96, watchers: 7, ..Heat::default() },
        ];
        let entries = entries.map(|heat| KeyLoad { heat: Some(heat), refused: 1.5 });
        let expected = " READS/S  WRITES/S  REFUSED/S   BYTES/S  WATCHERS  KEY/PREFIX
     0.2      1234        1.5     12 kB         0  /a/
      10         0        1.5       0 B         7  \"b\\n\"
";
        assert_eq!(Screen::UNLIMITED.keys(&entries), expected);
    }

    #[test]
    fn the_names_of_clients_are_text() {
        let loads = [
            ClientLoad {
                user: "a\x1b[2J".into(),
                address: "10.0.0.17".into(),
                refused: 20.0,
                ..ClientLoad::default()
            },
            ClientLoad { reads: 1.0, ..ClientLoad::default() },
        ];
        let expected = r#"
 READS/S  WRITES/S  REFUSED/S   BYTES/S  ADDRESS    USER
       0         0         20       0 B  10.0.0.17  "a\x1b[2J"
     1.0         0          0       0 B  -          -
"#;
        assert_eq!(Screen::UNLIMITED.clients(&loads), expected);
    }

    fn busy() -> ClusterLoadResponse {
        let name = |number: usize| format!("/{}/{number}", ["registry", "鍵"][number % 2].repeat(number));
        let key = |number| Heat { prefix: name(number).into(), reads: 1e9, ..Heat::default() };
        let client =
            |number| ClientLoad { user: name(number), address: "f:".repeat(19), ..ClientLoad::default() };
        ClusterLoadResponse {
            entries: (0..40).map(|number| KeyLoad { heat: Some(key(number)), refused: 0.0 }).collect(),
            clients: (0..9).map(client).collect(),
            ..ClusterLoadResponse::default()
        }
    }

    /// Regression: the tables took 28 lines, and long keys wrapped, so the titles scrolled out of a terminal.
    #[test]
    fn the_tables_fit_a_screen_of_any_size() {
        let load = busy();
        for (lines, columns) in
            (1..60).flat_map(|lines| (1..130).step_by(7).map(move |columns| (lines, columns)))
        {
            let text = Screen { lines, columns }.tables(&load);
            assert_eq!(text.lines().count(), lines.min(48), "{text}");
            assert!(
                text.lines().all(|line| line.chars().count() + line.matches('鍵').count() <= columns),
                "{text}"
            );
            assert!(columns < 10 || text.lines().next().unwrap().ends_with("KEY/PREFIX"), "{text}");
        }
    }

    #[test]
    fn a_narrow_screen_has_fewer_figures_and_the_ends_of_a_name() {
        let heat = Heat { prefix: "/registry/leases/kube-node-lease/node-17".into(), ..Heat::default() };
        let text = Screen { lines: 24, columns: 40 }.keys(&[KeyLoad { heat: Some(heat), refused: 0.0 }]);
        assert_eq!(text, " READS/S  WRITES/S  KEY/PREFIX\n       0         0  /regi...ease/node-17\n");
    }
}
