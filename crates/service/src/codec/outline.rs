//! Finds the field in which two values differ, without having both in memory.

/// The most fields that are told apart, in all and within one. A difference in another shows in its parent.
const MAX_FIELDS: (usize, usize) = (4096, 128);

/// A position in an [`Outline`].
pub(crate) type Field = usize;

/// The tree of a value's field names, in which all elements of a collection share one node. Each node sums the hashes
/// of its values. The first value adds them, and the second subtracts them.
pub(crate) struct Outline {
    nodes: Vec<Node>,
    is_second: bool,
    /// The last `str` that the walk has seen.
    pub(super) last_name: String,
}

#[derive(Default)]
struct Node {
    name: String,
    children: Vec<Field>,
    sum: u64,
}

impl Outline {
    pub(super) const ROOT: Field = 0;
    /// The name of a collection's elements.
    pub(super) const ANY: &str = "*";

    pub(super) fn new() -> Self {
        Self { nodes: vec![Node::default()], is_second: false, last_name: String::new() }
    }

    pub(super) const fn begin_second(&mut self) {
        self.is_second = true;
    }

    pub(super) fn child(&mut self, parent: Field, name: &str) -> Option<Field> {
        let new = self.nodes.len();
        let children = &self.nodes[parent].children;
        if let Some(child) = children.iter().find(|child| self.nodes[**child].name == name) {
            return Some(*child);
        }
        if self.is_second || new == MAX_FIELDS.0 || children.len() == MAX_FIELDS.1 {
            return None;
        }

        self.nodes.push(Node { name: name.to_owned(), ..Node::default() });
        self.nodes[parent].children.push(new);
        Some(new)
    }

    pub(super) fn add(&mut self, field: Field, hash: u64) {
        let sum = &mut self.nodes[field].sum;
        *sum = sum.wrapping_add(if self.is_second { hash.wrapping_neg() } else { hash });
    }

    /// Whether the value has a field or a variant of this name, at any depth.
    pub(crate) fn has_name(&self, name: &str) -> bool {
        !name.is_empty() && name != Self::ANY && self.nodes.iter().any(|node| node.name == name)
    }

    /// The path of an innermost field that differs, such as `doors.*.holder`. Empty if only the whole value does.
    pub(super) fn difference(&self) -> String {
        self.path_below(Self::ROOT).unwrap_or_default()
    }

    /// The node of a tuple variant or a struct variant has no sum of its own, so nodes without one are searched too.
    fn path_below(&self, field: Field) -> Option<String> {
        self.nodes[field].children.iter().find_map(|child| {
            let Node { name, sum, .. } = &self.nodes[*child];
            let below = self.path_below(*child).map(|below| format!("{name}.{below}"));
            below.or_else(|| (*sum != 0).then(|| name.clone()))
        })
    }
}
