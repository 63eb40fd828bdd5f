//! Permissions in a search tree that also tells how far they allow keys without a gap.

use std::cmp::Ordering;
use std::hash::{BuildHasher, RandomState};
use std::mem::take;
use std::sync::{Arc, LazyLock, OnceLock};

use bytes::Bytes;

use crate::{Access, Permission};

/// The end of a range that has none, as etcd writes it.
pub(crate) const OPEN_END: &[u8] = b"\0";

/// The end of a range. The order of the variants makes an open end the greatest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum End<'a> {
    Before(&'a [u8]),
    Open,
}

/// The end of a range as etcd writes it; `None` for a single key.
pub(crate) fn end_of(range_end: &[u8]) -> Option<End<'_>> {
    match range_end {
        [] => None,
        OPEN_END => Some(End::Open),
        end => Some(End::Before(end)),
    }
}

/// Gives each range its priority. Its key is random, so that no choice of ranges makes a tree deep. A tree's shape
/// never shows.
static PRIORITIES: LazyLock<RandomState> = LazyLock::new(RandomState::new);

/// A persistent treap of permissions by key and end.
#[derive(Clone, Default)]
pub(crate) struct Tree(Option<Arc<Node>>);

#[derive(Clone)]
struct Node {
    span: Arc<Span>,
    priority: u64,
    left: Tree,
    right: Tree,
    /// The last run of this subtree, for reading and for writing. A change forgets it along its path, and the next
    /// check finds it again, so a replay of changes does not.
    last_runs: OnceLock<[Option<Run>; 2]>,
}

/// A permission, with the end of its range.
struct Span {
    permission: Permission,
    /// The next possible key after the permission's, if that is a single key.
    successor: Box<[u8]>,
}

/// Permissions whose ranges overlap or touch.
#[derive(Clone)]
struct Run {
    first: Arc<Span>,
    furthest: Arc<Span>,
}

/// The key and the `range_end` of a permission.
type Range<'a> = (&'a Bytes, &'a Bytes);

impl Tree {
    /// The access that was granted to exactly this range.
    pub(crate) fn get(&self, range: Range<'_>) -> Option<Access> {
        let node = self.0.as_ref()?;
        match range.cmp(&node.span.range()) {
            Ordering::Less => node.left.get(range),
            Ordering::Equal => Some(node.span.permission.access),
            Ordering::Greater => node.right.get(range),
        }
    }

    /// The permissions, ascending by key and end.
    pub(crate) fn iter(&self) -> impl Iterator<Item = &Permission> {
        let mut ancestors = Vec::new();
        let mut next = self;
        std::iter::from_fn(move || {
            while let Some(node) = &next.0 {
                ancestors.push(node);
                next = &node.left;
            }
            let node = ancestors.pop()?;
            next = &node.right;
            Some(&node.span.permission)
        })
    }

    /// How far the keys from `key` on may be read, or written, without a gap. That is before `key` if not even it may.
    pub(crate) fn reach<'a>(&'a self, access: Access, key: &'a [u8]) -> End<'a> {
        let mut reached = End::Before(key);
        let mut tree = self;
        while let Some(node) = &tree.0 {
            match node.left.last_run(access) {
                // No permission closes the gap before that run, so nothing after it matters.
                Some(run) if run.first.start() > reached => {
                    tree = &node.left;
                    continue;
                }
                Some(run) => reached = reached.max(run.furthest.end()),
                None => {}
            }

            if node.span.start() > reached {
                break;
            }
            if node.span.allows(access) {
                reached = reached.max(node.span.end());
            }
            tree = &node.right;
        }
        reached
    }

    /// The last run of the permissions that allow reading, or writing.
    fn last_run(&self, access: Access) -> Option<&Run> {
        let node = self.0.as_ref()?;
        let find = |access| {
            let own = node.span.allows(access).then(|| Run::of(&node.span));
            let runs = [node.left.last_run(access), own.as_ref(), node.right.last_run(access)];
            runs.into_iter().flatten().cloned().reduce(Run::followed_by)
        };

        let runs = node.last_runs.get_or_init(|| [Access::Read, Access::Write].map(find));
        runs[access as usize].as_ref()
    }

    /// Adds `permission`, in place of one with the same range. Returns whether there was none.
    pub(crate) fn insert(&mut self, permission: Permission) -> bool {
        let span = Span::new(permission);
        let priority = PRIORITIES.hash_one(span.range());
        self.insert_span(Arc::new(span), priority)
    }

    fn insert_span(&mut self, span: Arc<Span>, priority: u64) -> bool {
        // A node with the same range has the same priority, so this descent meets it.
        if self.priority() >= Some(priority)
            && let Some(node) = self.root_mut()
        {
            return match span.range().cmp(&node.span.range()) {
                Ordering::Less => node.left.insert_span(span, priority),
                Ordering::Greater => node.right.insert_span(span, priority),
                Ordering::Equal => {
                    node.span = span;
                    false
                }
            };
        }

        let (left, right) = take(self).split(span.range());
        self.0 = Some(Arc::new(Node { span, priority, left, right, last_runs: OnceLock::new() }));
        true
    }

    /// Removes the permission with this range. Returns whether there was one.
    pub(crate) fn remove(&mut self, range: Range<'_>) -> bool {
        let Some(node) = self.root_mut() else { return false };
        match range.cmp(&node.span.range()) {
            Ordering::Less => node.left.remove(range),
            Ordering::Greater => node.right.remove(range),
            Ordering::Equal => {
                *self = take(&mut node.left).join(take(&mut node.right));
                true
            }
        }
    }

    /// The permissions before `range`, and the others.
    fn split(mut self, range: Range<'_>) -> (Self, Self) {
        let Some(node) = self.root_mut() else { return Default::default() };
        if node.span.range() < range {
            let (before, after) = take(&mut node.right).split(range);
            node.right = before;
            (self, after)
        } else {
            let (before, after) = take(&mut node.left).split(range);
            node.left = after;
            (before, self)
        }
    }

    /// These permissions and those of `later`, which all come after them.
    fn join(mut self, mut later: Self) -> Self {
        if self.priority() > later.priority()
            && let Some(node) = self.root_mut()
        {
            node.right = take(&mut node.right).join(later);
            return self;
        }

        let Some(node) = later.root_mut() else { return self };
        node.left = self.join(take(&mut node.left));
        later
    }

    fn priority(&self) -> Option<u64> {
        self.0.as_ref().map(|node| node.priority)
    }

    /// The root, for a change. It is copied if another tree shares it.
    fn root_mut(&mut self) -> Option<&mut Node> {
        let node = Arc::make_mut(self.0.as_mut()?);
        node.last_runs.take();
        Some(node)
    }
}

impl Span {
    fn new(permission: Permission) -> Self {
        let successor = match end_of(&permission.range_end) {
            None => [&permission.key[..], b"\0"].concat().into(),
            Some(_) => Box::default(),
        };
        Self { permission, successor }
    }

    fn range(&self) -> Range<'_> {
        (&self.permission.key, &self.permission.range_end)
    }

    fn start(&self) -> End<'_> {
        End::Before(&self.permission.key)
    }

    fn end(&self) -> End<'_> {
        end_of(&self.permission.range_end).unwrap_or(End::Before(&self.successor))
    }

    fn allows(&self, access: Access) -> bool {
        [access, Access::ReadWrite].contains(&self.permission.access)
    }
}

impl Run {
    fn of(span: &Arc<Span>) -> Self {
        Self { first: Arc::clone(span), furthest: Arc::clone(span) }
    }

    /// The last run of two lists of permissions together, from the last run of each.
    fn followed_by(self, later: Self) -> Self {
        if later.first.start() > self.furthest.end() {
            later
        } else if later.furthest.end() > self.furthest.end() {
            Self { furthest: later.furthest, ..self }
        } else {
            self
        }
    }
}
