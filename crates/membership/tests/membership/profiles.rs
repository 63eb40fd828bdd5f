//! Priorities and labels.

use oarlock_membership::{Change, ChangeError, Cluster, Profile};
use prost::Message;

use crate::requests::voters;

#[test]
fn a_profile_is_kept_until_it_is_cleared_or_its_member_is_removed() {
    let (mut cluster, _) = voters(2);
    let preferred = Profile::new().with_priority(5);
    let priorities = |cluster: &Cluster| [1, 2].map(|id| cluster.profile(id).priority());
    for id in [1, 2] {
        cluster.update_profile(id, &preferred).expect("a member");
    }
    assert_eq!(priorities(&Cluster::decode(&cluster.encode()).expect("decodes")), [5, 5]);
    cluster.update_profile(1, &Profile::new()).expect("a member");
    cluster.apply(&Change::Remove(2)).expect("a member");
    assert_eq!(priorities(&cluster), [0, 0]);
    assert_eq!(cluster.update_profile(2, &preferred), Err(ChangeError::Removed { id: 2 }));
}

#[test]
fn labels_are_limited_also_in_a_decoded_profile() {
    let value = "x".repeat(Profile::MAX_LABEL_BYTES - 1);
    let mut full = Profile::new().with_label("a", value).expect("fits exactly");
    let too_large = Some(ChangeError::LabelsTooLarge { bytes: Profile::MAX_LABEL_BYTES + 1 });
    assert_eq!(full.clone().with_label("b", "").err(), too_large);
    let more = Profile::new().with_label("b", "").expect("fits").encode_to_vec();
    full.merge(&more[..]).expect("decodes");
    assert_eq!(voters(1).0.update_profile(1, &full).err(), too_large);
}
