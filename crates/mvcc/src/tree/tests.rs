use std::collections::BTreeMap;

use api::LeaseId;
use proptest::prelude::*;

use super::*;
use crate::Revision;

fn meta(n: i64) -> KeyMeta {
    KeyMeta {
        create_revision: n,
        mod_revision: Revision::new(n + 1, n % 7),
        version: n + 2,
        lease: LeaseId::new(if n % 3 == 0 { -n } else { 0 }),
        value_size: usize::try_from(n % 11).unwrap(),
    }
}

/// Compares a tree with a plain map, through every method of the tree.
fn check(tree: &Tree, model: &BTreeMap<Vec<u8>, KeyMeta>) {
    tree.check_invariants();
    assert_eq!(tree.len(), model.len());
    let all: Vec<(Vec<u8>, KeyMeta)> = tree.iter(0).map(|item| (item.to_key(), item.meta())).collect();
    assert!(all.iter().map(|(k, m)| (k, m)).eq(model));
    let mut bytes = 0;
    for (rank, (key, meta)) in all.iter().enumerate() {
        assert_eq!((tree.rank(key), tree.get(key)), (rank, Some(*meta)));
        assert_eq!(tree.bytes_before(rank), bytes);
        bytes += (key.len() + meta.value_size) as u64;
        assert_eq!(tree.iter(rank).next().map(Item::to_key).as_ref(), Some(key));
    }
    assert!(tree.iter(all.len()).next().is_none());
    assert_eq!(tree.bytes_before(all.len()), bytes);
    assert_eq!(tree.rank(b"\xff\xff"), all.len());
}

#[derive(Clone, Debug)]
enum Step {
    Put(Vec<u8>),
    Remove(prop::sample::Index),
    /// Takes a clone, which later steps must not change.
    Share,
}

fn key() -> impl Strategy<Value = Vec<u8>> {
    prop_oneof![
        3 => (0u16..400).prop_map(|n| format!("/registry/pods/ns-{:02}/pod-{n}", n % 20).into_bytes()),
        1 => prop::collection::vec(prop::sample::select(b"/r\0z".to_vec()), 0..6),
        1 => (0..3_u8, prop::sample::select(vec![127, 128, 3000, 17_000]), 0..3_u8)
            .prop_map(|(first, length, last)| [vec![first; length], vec![last; length / 2]].concat()),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn a_tree_equals_a_map_and_its_clones_do_not_change(
        steps in prop::collection::vec(
            prop_oneof![6 => key().prop_map(Step::Put), 4 => any::<prop::sample::Index>().prop_map(Step::Remove),
                1 => Just(Step::Share)],
            0..600,
        )
    ) {
        let mut tree = Tree::default();
        let mut model = BTreeMap::new();
        let mut copies = Vec::new();
        for (n, step) in (1..).zip(steps) {
            match step {
                Step::Put(key) => {
                    let old = tree.upsert(&key, |_| meta(n));
                    prop_assert_eq!(old, model.insert(key, meta(n)));
                }
                Step::Remove(index) if !model.is_empty() => {
                    let key = model.keys().nth(index.index(model.len())).unwrap().clone();
                    prop_assert_eq!(tree.remove(&key), model.remove(&key));
                    prop_assert_eq!(tree.remove(&key), None);
                }
                Step::Remove(_) => {}
                Step::Share => copies.push((tree.clone(), model.clone())),
            }
        }
        check(&tree, &model);
        copies.into_iter().for_each(|(tree, model)| check(&tree, &model));
        prop_assert_eq!(tree.memory_bytes_of_clones(), 0);
    }
}

#[test]
fn a_tree_equals_a_map_for_any_insertion_order() {
    let keys: Vec<Vec<u8>> = (0..5000).map(|n| format!("key-{n:05}").into_bytes()).collect();
    let strides = [1, 4999, 7, 1237];
    for stride in strides {
        let mut tree = Tree::default();
        let mut model = BTreeMap::new();
        for step in 0..keys.len() {
            let at = step * stride % keys.len();
            tree.upsert(&keys[at], |_| meta(3));
            model.insert(keys[at].clone(), meta(3));
        }
        check(&tree, &model);
        for step in 0..keys.len() {
            let key = &keys[step * stride % keys.len()];
            assert_eq!(tree.remove(key), model.remove(key));
            if step % 500 == 0 {
                check(&tree, &model);
            }
        }
        check(&tree, &BTreeMap::new());
    }
}

#[test]
fn a_tree_built_from_sorted_keys_equals_a_map() {
    for len in [0, 1, 55, 56, 57, 56 * 21, 56 * 21 + 1, 5000] {
        let model: BTreeMap<Vec<u8>, KeyMeta> =
            (0..len).map(|n| (format!("key-{n:05}").into_bytes(), meta(n))).collect();
        for middle in [0, 1, model.len() / 2, model.len()] {
            let meter = Meter::default();
            let mut parts = [(); 2].map(|()| Builder::new(Arc::clone(&meter)));
            model
                .iter()
                .enumerate()
                .for_each(|(at, (key, meta))| parts[usize::from(at >= middle)].push(key, meta));
            let [mut first, second] = parts;
            first.append(second);
            check(&first.finish(), &model);
        }
    }
}

#[test]
fn any_range_of_ranks_can_be_removed_or_kept() {
    let all: Vec<_> = (0..2500).map(|n| (format!("key-{n:05}").into_bytes(), meta(n))).collect();
    let mut builder = Builder::default();
    all.iter().for_each(|(key, meta)| builder.push(key, meta));
    let whole = builder.finish();
    // These are the ends of leaves and inner nodes, and their neighbours.
    let edges = [0, 1, 55, 56, 57, 839, 840, 841, 1680, 2499, 2500];
    for (start, end) in edges.iter().flat_map(|start| edges.map(|end| (*start, end))).filter(|(a, b)| a <= b)
    {
        let mut tree = whole.clone();
        tree.remove_ranks(start..end);
        assert!(whole.memory_bytes_of_clones() < 4000, "only the leaves at the ends are copied");
        check(&tree, &all[..start].iter().chain(&all[end..]).cloned().collect());
        check(&whole.slice(start..end), &all[start..end].iter().cloned().collect());
    }
}

#[test]
fn keys_of_the_largest_size_and_the_largest_numbers_come_back() {
    let large = KeyMeta {
        create_revision: 1,
        mod_revision: Revision::new(i64::MAX, i64::MAX),
        version: i64::MAX,
        lease: LeaseId::new(i64::MIN),
        value_size: 2 << 30,
    };
    let keys =
        [(1, 2), (2, 0), (1, 1)].map(|(most, last)| [vec![most; KEY_BYTES_MAX - 1], vec![last]].concat());
    let mut tree = Tree::default();
    keys.iter().for_each(|key| assert_eq!(tree.upsert(key, |_| large), None));
    assert!(tree.memory_bytes() < KEY_BYTES_MAX * 5 / 2, "two keys share their bytes");
    assert_eq!(tree.remove(&keys[2]), Some(large));
    assert!(tree.iter(0).map(Item::to_key).eq(keys[..2].iter().cloned()));
    assert_eq!(tree.get(&keys[0]), Some(large));
}

#[test]
fn a_key_with_a_name_as_in_kubernetes_takes_less_than_40_bytes() {
    let mixed = |n: i64| n.cast_unsigned().wrapping_mul(0x9e37_79b9_7f4a_7c15);
    let key = |n: i64| {
        format!(
            "/registry/pods/team{:05}/{:020}-{:010x}-{:05x}",
            n / 1400,
            mixed(n / 8),
            mixed(n / 8) >> 24,
            mixed(n) >> 44
        )
    };
    let mut tree = Tree::default();
    for n in (0..50_000).map(|n| n * 7919 % 50_000) {
        tree.upsert(key(n).as_bytes(), |_| KeyMeta {
            lease: LeaseId::NONE,
            version: 1,
            value_size: 8000,
            ..meta(n * 1000)
        });
    }
    assert_eq!(key(0).len(), 62);
    let per_key = tree.memory_bytes() / tree.len();
    assert!(per_key < 40, "{per_key} bytes per key");
}
