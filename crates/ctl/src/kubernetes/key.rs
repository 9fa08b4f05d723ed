//! The keys of objects: `ROOT/RESOURCE/NAMESPACE/NAME`, or `ROOT/RESOURCE/NAME` for a cluster-scoped object.
//!
//! A name has no slash. A resource has two segments if it is `GROUP/PLURAL`, whose group has a dot, or if it is
//! `services/specs` or `services/endpoints`.

/// The API server's `--etcd-prefix`, with a slash at each end.
#[derive(Clone, Debug)]
pub(crate) struct Root(Vec<u8>);

/// The parts of an object's key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ObjectKey<'a> {
    /// The prefix of all objects of the resource, such as `/registry/services/specs/`.
    pub(crate) resource_prefix: &'a str,
    /// Such as `services/specs`.
    pub(crate) resource: &'a str,
    pub(crate) namespace: Option<&'a str>,
    pub(crate) name: &'a str,
}

impl Root {
    /// Cleans the prefix as the API server does.
    pub(crate) fn new(prefix: &[u8]) -> Self {
        let segments = prefix.split(|byte| *byte == b'/').filter(|segment| !segment.is_empty());
        Self(segments.fold(b"/".to_vec(), |root, segment| [&root, segment, b"/"].concat()))
    }

    /// The root that a key has if the prefix is one segment, as it is for a tenant.
    pub(crate) fn guess(key: &[u8]) -> Self {
        Self::new(key.split(|byte| *byte == b'/').nth(1).unwrap_or_default())
    }

    /// The key of a path below the root.
    pub(crate) fn join(&self, path: &str) -> Vec<u8> {
        [&self.0, path.as_bytes()].concat()
    }

    /// `None` if the key is no object's key below this root.
    pub(crate) fn parse<'a>(&self, key: &'a [u8]) -> Option<ObjectKey<'a>> {
        let path = str::from_utf8(key.strip_prefix(&self.0[..])?).ok()?;
        let (first, mut rest) = path.split_once('/')?;
        if first.contains('.') || first == "services" {
            rest = rest.split_once('/')?.1;
        }
        let (namespace, name) =
            rest.split_once('/').map_or((None, rest), |(namespace, name)| (Some(namespace), name));
        let resource_prefix = str::from_utf8(&key[..key.len() - rest.len()]).ok()?;
        let resource = &path[..path.len() - rest.len() - 1];
        (!name.is_empty() && !name.contains('/')).then_some(ObjectKey {
            resource_prefix,
            resource,
            namespace,
            name,
        })
    }
}

impl<'a> ObjectKey<'a> {
    /// Whether the object is a Namespace.
    pub(crate) fn is_namespace(self) -> bool {
        self.resource == "namespaces" && self.namespace.is_none()
    }

    /// The namespace that the object is in, or that it is.
    pub(crate) fn scope(self) -> Option<&'a str> {
        if self.is_namespace() { Some(self.name) } else { self.namespace }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_alone_tells_its_namespace() {
        let root = Root::new(b"/registry");
        for (path, expected) in [
            ("namespaces/shop", Some("shop")),
            ("pods/shop/web", Some("shop")),
            ("pods/shop2/shop", Some("shop2")),
            ("services/specs/shop/web", Some("shop")),
            ("services/endpoints/specs/web", Some("specs")),
            ("example.com/widgets/shop/one", Some("shop")),
            ("example.com/namespaces/shop", None),
            ("example.com/widgets/shop", None),
            ("example.com/shop/one", None),
            ("clusterroles/shop", None),
            ("tenant/pods/shop/web", None),
            ("pods/shop/", None),
            ("health", None),
        ] {
            assert_eq!(root.parse(&root.join(path)).and_then(ObjectKey::scope), expected, "{path}");
        }
        assert_eq!(root.parse(b"/registry2/pods/shop/web"), None);
        let service = root.parse(b"/registry/services/specs/shop/web").unwrap();
        assert_eq!(
            (service.resource_prefix, service.resource),
            ("/registry/services/specs/", "services/specs")
        );
    }

    #[test]
    fn a_prefix_is_cleaned_as_by_the_api_server() {
        for prefix in ["a/b", "/a/b", "/a//b/"] {
            assert_eq!(Root::new(prefix.as_bytes()).join("pods"), b"/a/b/pods");
        }
        assert_eq!(Root::new(b"/").join("pods"), b"/pods");
        assert_eq!(Root::guess(b"/blue/pods/shop/web").join("pods"), b"/blue/pods");
    }
}
