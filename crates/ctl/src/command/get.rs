//! `get`.
//!
//! A large range is read in pages at one revision. The formats simple and fields print each page as it
//! arrives, so the size of the range is unlimited. `json` and `protobuf` print one document, which is
//! collected in memory first.

use api::etcdserverpb::RangeResponse;
use client::{Client, Get, Pages, SortOrder, SortTarget};

use super::{Command, Invocation, Session};
use crate::failure::{Failure, Result};
use crate::flags::{Flag, Parsed};
use crate::output::out;
use crate::printer::{Answer, Format, Printer};

pub(super) static COMMAND: Command =
    Command::new("get", "[options] <key> [range_end]", "Gets a key or a range of keys", run!(run)).flags(&[
        Flag::string(
            "consistency",
            "l",
            "consistency of the read: l (linearizable) or s (serializable, from one member)",
        ),
        Flag::bool("count-only", "print only the number of keys"),
        Flag::bool("from-key", "get all keys from <key> to the end"),
        Flag::bool("keys-only", "print only the keys"),
        Flag::int("limit", "maximum number of keys to return (0: no limit)"),
        Flag::int("max-create-rev", "only keys with a create revision up to this one"),
        Flag::int("max-mod-rev", "only keys with a modification revision up to this one"),
        Flag::int("min-create-rev", "only keys with at least this create revision"),
        Flag::int("min-mod-rev", "only keys with at least this modification revision"),
        Flag::string("order", "", "sort order: ASCEND or DESCEND"),
        Flag::bool("prefix", "get all keys with the prefix <key>"),
        Flag::bool("print-value-only", "print only the values (simple format only)"),
        Flag::int("rev", "read the keys as of this revision (0: latest)"),
        Flag::string("sort-by", "", "sort by CREATE, KEY, MODIFY, VALUE or VERSION"),
        Flag::bool("stream", "receive a large response as a stream"),
    ]);

async fn run(invocation: Invocation) -> Result {
    let request = request(&invocation.parsed)?;
    let (session, parsed) = invocation.session()?;
    let client = session.connect().await?;
    let request = request.on(&client);
    let (first, rest) = if parsed.on("stream") {
        (session.within(request.streamed()).await?, None)
    } else {
        let mut pages = request.pages(PAGE).byte_budget(Pages::BYTE_BUDGET);
        (session.next_page(&mut pages).await?.unwrap_or_default(), Some(pages))
    };
    if parsed.on("count-only") && session.format() != Format::Fields {
        return Err(Failure::bad_args("--count-only is only for `--write-out=fields`"));
    }
    let mut printer = session.printer();
    if parsed.on("print-value-only") {
        if session.format() != Format::Simple {
            return Err(Failure::bad_args("print-value-only is only for `--write-out=simple`"));
        }
        printer.values_only = true;
    }
    match session.format() {
        Format::Simple | Format::Fields => print_pages(&session, printer, first, rest).await,
        Format::Json | Format::Protobuf | Format::Table => print_whole(&session, printer, first, rest).await,
    }
}

/// The number of keys in the first page. If the server supports range streams, the rest is one stream.
const PAGE: u32 = 1000;

/// The keys with a prefix at a revision; 0 stands for the current one. The first page is small, because values can
/// be large.
pub(super) fn pages_of(client: &Client, prefix: &[u8], revision: i64) -> Pages {
    client.get(prefix.to_vec()).prefix().revision(revision).pages(32).byte_budget(Pages::BYTE_BUDGET)
}

async fn next(session: &Session, rest: &mut Option<Pages>) -> Result<Option<RangeResponse>> {
    match rest {
        Some(pages) => Ok(session.next_page(pages).await?),
        None => Ok(None),
    }
}

/// Prints page by page, for the formats that are a list of keys between a header and a footer.
async fn print_pages(
    session: &Session,
    printer: Printer,
    first: RangeResponse,
    mut rest: Option<Pages>,
) -> Result {
    out(printer.print_page_first(&first))?;
    let mut more = first.more;
    while let Some(page) = next(session, &mut rest).await? {
        out(printer.print_page(&page.kvs))?;
        more = false;
    }
    Ok(out(printer.print_page_end(more, first.count))?)
}

async fn print_whole(
    session: &Session,
    printer: Printer,
    mut whole: RangeResponse,
    mut rest: Option<Pages>,
) -> Result {
    while let Some(page) = next(session, &mut rest).await? {
        whole.kvs.extend(page.kvs);
        whole.more = false;
    }
    Ok(out(printer.print(&Answer::Get(&whole))?)?)
}

/// Builds the request of a `get` command, which may be part of a transaction.
pub(super) fn request(parsed: &Parsed) -> Result<Get> {
    let (Some(key), range_end) = (parsed.positionals.first(), parsed.positionals.get(1)) else {
        return Err(Failure::bad_args(
            "get command needs one argument as key and an optional argument as range_end",
        ));
    };
    let prefix = parsed.on("prefix");
    let from_key = parsed.on("from-key");
    exclude(prefix && from_key, "--prefix", "--from-key")?;
    exclude(parsed.on("keys-only") && parsed.on("count-only"), "--keys-only", "--count-only")?;

    let mut get = Get::new(key.clone());
    match parsed.get("consistency").unwrap_or("l") {
        "l" => {}
        "s" => get = get.serializable(),
        other => return Err(Failure::bad_feature(format!("unknown consistency flag \"{other}\""))),
    }
    if let Some(end) = range_end {
        if prefix || from_key {
            return Err(Failure::bad_args(
                "too many arguments, only accept one argument when `--prefix` or `--from-key` is set",
            ));
        }
        get = get.range_end(end.clone());
    }
    get = sorted(get, parsed)?;
    if prefix {
        get = get.prefix();
    }
    if from_key {
        get = get.from_key();
    }
    if parsed.on("keys-only") {
        get = get.keys_only();
    }
    if parsed.on("count-only") {
        get = get.count_only();
    }
    bounded(get.limit(positive(parsed, "limit")).revision(positive(parsed, "rev")), parsed)
}

/// Rejects two mutually exclusive flags.
pub(super) fn exclude(both: bool, one: &str, other: &str) -> Result {
    if both {
        return Err(Failure::bad_args(format!(
            "`{one}` and `{other}` cannot be set at the same time, choose one"
        )));
    }
    Ok(())
}

fn positive(parsed: &Parsed, name: &str) -> i64 {
    parsed.int(name).max(0)
}

fn sorted(get: Get, parsed: &Parsed) -> Result<Get> {
    let order = parsed.get("order").unwrap_or("");
    let target = parsed.get("sort-by").unwrap_or("");
    let wanted = match order.to_ascii_uppercase().as_str() {
        "" => SortOrder::None,
        "ASCEND" => SortOrder::Ascend,
        "DESCEND" => SortOrder::Descend,
        _ => return Err(Failure::bad_feature(format!("bad sort order {order}"))),
    };
    let by = match target.to_ascii_uppercase().as_str() {
        "" | "KEY" => SortTarget::Key,
        "CREATE" => SortTarget::Create,
        "MODIFY" => SortTarget::Mod,
        "VALUE" => SortTarget::Value,
        "VERSION" => SortTarget::Version,
        _ => return Err(Failure::bad_feature(format!("bad sort target {target}"))),
    };
    // Keys are already in ascending order. With an explicit order the server would sort them, and could not
    // stream.
    let asked = if (by, wanted) == (SortTarget::Key, SortOrder::Ascend) { SortOrder::None } else { wanted };
    Ok(get.sort(by, asked))
}

fn bounded(get: Get, parsed: &Parsed) -> Result<Get> {
    let check = |what: &str, min: i64, max: i64| {
        if min > 0 && max > 0 && min > max {
            return Err(Failure::bad_feature(format!("getMin{what}Rev(={min}) > getMax{what}Rev(={max})")));
        }
        Ok(())
    };
    let [min_create, max_create, min_mod, max_mod] =
        ["min-create-rev", "max-create-rev", "min-mod-rev", "max-mod-rev"].map(|name| positive(parsed, name));
    check("Create", min_create, max_create)?;
    check("Mod", min_mod, max_mod)?;
    Ok(get
        .min_create_revision(min_create)
        .max_create_revision(max_create)
        .min_mod_revision(min_mod)
        .max_mod_revision(max_mod))
}
