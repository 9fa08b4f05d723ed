//! Requests to `/v2/keys`, checked in etcd's order.

use bytes::Bytes;
use http::Method;

use crate::error::{Error, Number};
use crate::form::Form;
use crate::path::NodePath;

/// Times to live from which on etcd's arithmetic overflows, so that the node stays.
const TTL_MAX: u64 = 9_000_000_000;

/// A request to read, watch or change a node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct KeyRequest {
    pub(crate) path: NodePath,
    pub(crate) operation: Operation,
    pub(crate) value: Bytes,
    pub(crate) dir: bool,
    pub(crate) recursive: bool,
    /// In seconds.
    pub(crate) ttl: Option<u64>,
    /// Change only the time to live, and tell no watcher.
    pub(crate) refresh: bool,
    /// Leave the nodes out of the response to a write.
    pub(crate) quiet: bool,
}

/// What a request does.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) enum Operation {
    #[default]
    Get,
    /// As `Get`, from the state that a majority has.
    QuorumGet,
    /// Waits for the first change from this index on, or for all with `stream`.
    Watch {
        from: u64,
        stream: bool,
    },
    Set,
    Create,
    /// Creates a child whose name is its index.
    CreateInOrder,
    Update,
    CompareAndSwap(Condition),
    Delete,
    CompareAndDelete(Condition),
}

/// What a file must hold to be changed. Empty and 0 match every file.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Condition {
    pub(crate) value: Bytes,
    pub(crate) index: u64,
}

impl Operation {
    /// The change that a PUT or a DELETE asks for. `exists` is the parameter `prevExist`.
    pub(crate) fn change(is_put: bool, exists: Option<bool>, condition: Condition) -> Self {
        let is_conditional = condition != Condition::default();
        match exists {
            _ if !is_put && is_conditional => Self::CompareAndDelete(condition),
            _ if !is_put => Self::Delete,
            Some(false) => Self::Create,
            _ if is_conditional => Self::CompareAndSwap(condition),
            Some(true) => Self::Update,
            None => Self::Set,
        }
    }
}

impl KeyRequest {
    pub(crate) fn new(method: &Method, path: NodePath, form: &Form) -> Result<Self, Error> {
        let text = |name: &str| Bytes::copy_from_slice(form.get(name).unwrap_or_default());
        let number = |name: &str, number: Number| {
            let invalid = |()| Error::new(number, format!("invalid value for \"{name}\""), 0);
            form.number(name).map_err(invalid)
        };
        let invalid = |cause: &str| Error::new(Number::InvalidField, cause, 0);
        let flag = |name: &str| match form.boolean(name) {
            Ok(flag) => Ok(flag.unwrap_or_default()),
            Err(()) => Err(invalid(&format!("invalid value for \"{name}\""))),
        };
        let index = number("prevIndex", Number::InvalidIndex)?.unwrap_or_default();
        let from = number("waitIndex", Number::InvalidIndex)?.unwrap_or_default();
        let recursive = flag("recursive")?;
        // Children are always sorted.
        flag("sorted")?;
        let wait = flag("wait")?;
        let dir = flag("dir")?;
        let quorum = flag("quorum")?;
        let stream = flag("stream")?;
        if wait && method != Method::GET {
            return Err(invalid("\"wait\" can only be used with GET requests"));
        }
        if form.get("prevValue").is_some_and(<[u8]>::is_empty) {
            return Err(Error::new(Number::PrevValueRequired, "\"prevValue\" cannot be empty", 0));
        }
        let quiet = flag("noValueOnSuccess")?;
        let has_ttl = form.get("ttl").is_some_and(|ttl| !ttl.is_empty());
        let ttl = if has_ttl { number("ttl", Number::InvalidTtl)? } else { None };
        let exists = form.boolean("prevExist").map_err(|()| invalid("invalid value for prevExist"))?;
        let refresh = form.boolean("refresh").map_err(|()| invalid("invalid value for refresh"))?;
        let value = text("value");
        let refresh = refresh.unwrap_or_default();
        if refresh && !value.is_empty() {
            return Err(Error::new(Number::RefreshValue, "A value was provided on a refresh", 0));
        }
        if refresh && ttl.is_none() {
            return Err(Error::new(Number::RefreshTtlRequired, "No TTL value set", 0));
        }
        let condition = Condition { value: text("prevValue"), index };
        let operation = match *method {
            Method::POST => Operation::CreateInOrder,
            Method::DELETE | Method::PUT => Operation::change(method == Method::PUT, exists, condition),
            _ if wait => Operation::Watch { from, stream },
            _ if quorum => Operation::QuorumGet,
            _ => Operation::Get,
        };
        let ttl = ttl.filter(|ttl| *ttl <= TTL_MAX);
        Ok(Self { path, operation, value, dir, recursive, ttl, refresh, quiet })
    }
}

#[cfg(test)]
mod tests {
    use http::HeaderMap;

    use super::*;

    fn request(method: &Method, form: &str) -> Result<KeyRequest, Error> {
        let form = Form::read(method, &HeaderMap::new(), form, b"")?;
        KeyRequest::new(method, NodePath::new("/a"), &form)
    }

    #[test]
    fn the_parameters_choose_the_operation() {
        let operation = |method, form| request(&method, form).unwrap().operation;
        let condition = |value: &'static str, index| Condition { value: value.into(), index };
        assert_eq!(operation(Method::GET, "sorted=true"), Operation::Get);
        assert_eq!(operation(Method::HEAD, "quorum=1"), Operation::QuorumGet);
        assert_eq!(operation(Method::GET, "wait=t&quorum=1"), Operation::Watch { from: 0, stream: false });
        assert_eq!(operation(Method::PUT, "value=b"), Operation::Set);
        assert_eq!(operation(Method::PUT, "prevExist=false&prevIndex=3"), Operation::Create);
        assert_eq!(operation(Method::PUT, "prevExist=true&prevIndex=0"), Operation::Update);
        let swap = Operation::CompareAndSwap(condition("b", 3));
        assert_eq!(operation(Method::PUT, "prevExist=true&prevIndex=3&prevValue=b"), swap);
        assert_eq!(operation(Method::DELETE, "prevExist=true"), Operation::Delete);
        let delete = Operation::CompareAndDelete(condition("b", 0));
        assert_eq!(operation(Method::DELETE, "prevValue=b"), delete);
    }

    #[test]
    fn the_first_wrong_parameter_is_named() {
        for (method, form, number, cause) in [
            (Method::GET, "wait=x&prevIndex=x", Number::InvalidIndex, "invalid value for \"prevIndex\""),
            (Method::GET, "wait=", Number::InvalidField, "invalid value for \"wait\""),
            (Method::PUT, "wait=1", Number::InvalidField, "\"wait\" can only be used with GET requests"),
            (Method::PUT, "prevValue=", Number::PrevValueRequired, "\"prevValue\" cannot be empty"),
            (Method::PUT, "ttl=-1", Number::InvalidTtl, "invalid value for \"ttl\""),
            (Method::PUT, "prevExist=x", Number::InvalidField, "invalid value for prevExist"),
            (Method::PUT, "refresh=1&value=a", Number::RefreshValue, "A value was provided on a refresh"),
            (Method::PUT, "refresh=1&ttl=", Number::RefreshTtlRequired, "No TTL value set"),
        ] {
            assert_eq!(request(&method, form), Err(Error::new(number, cause, 0)), "{form}");
        }
    }

    #[test]
    fn an_empty_or_endless_time_to_live_is_none() {
        assert_eq!(request(&Method::PUT, "ttl=").unwrap().ttl, None);
        assert_eq!(request(&Method::PUT, "ttl=9999999999999").unwrap().ttl, None);
        assert_eq!(request(&Method::PUT, "ttl=5").unwrap().ttl, Some(5));
    }
}
