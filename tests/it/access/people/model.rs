//! Random changes of a user's membership, bans and blocks, against the manual's rules.

use proptest::prelude::*;
use proptest::strategy::ValueTree as _;
use proptest::test_runner::{RngAlgorithm, TestRng, TestRunner};

use super::*;

const STEPS: usize = 300;

/// A change that concerns the user cy. The user ada is always a member of the server and of all channels.
#[derive(Clone, Copy, Debug)]
enum Step {
    Member(bool),
    MembersOnly(bool),
    Ban(bool),
    BlockByAda(bool),
    BlockByCy(bool),
    AddToPrivate,
    OpenByAda,
    OpenByCy,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Conversation {
    #[default]
    Inside,
    Former,
    Returning,
}

#[derive(Debug, Default)]
#[allow(clippy::struct_excessive_bools, reason = "every combination can occur")]
struct Model {
    is_member: bool,
    is_members_only: bool,
    is_banned: bool,
    is_blocked: bool,
    has_blocked: bool,
    is_in_private: bool,
    conversation: Conversation,
}

impl Model {
    fn is_outsider(&self) -> bool {
        self.is_members_only && !self.is_member
    }

    /// Returns the status of the step's request.
    fn apply(&mut self, step: Step) -> u16 {
        match step {
            Step::Member(true) => self.is_member = true,
            Step::Member(false) => {
                (self.is_member, self.is_in_private) = (false, false);
                self.conversation = Conversation::Former;
            }
            Step::MembersOnly(is_on) => {
                self.is_members_only = is_on;
                return 200;
            }
            Step::Ban(is_on) => self.is_banned = is_on,
            Step::BlockByAda(is_on) => self.is_blocked = is_on,
            Step::BlockByCy(is_on) => self.has_blocked = is_on,
            Step::AddToPrivate if self.is_in_private => {}
            Step::AddToPrivate if self.is_outsider() => return 409,
            Step::AddToPrivate if self.has_blocked => return 403,
            Step::AddToPrivate => self.is_in_private = true,
            Step::OpenByAda => {
                let is_expected = self.is_member || self.conversation == Conversation::Returning;
                if is_expected && !self.is_outsider() && !self.has_blocked {
                    self.conversation = Conversation::Inside;
                }
                return 200;
            }
            Step::OpenByCy if self.is_banned || self.is_outsider() => return 403,
            Step::OpenByCy if self.conversation == Conversation::Inside => return 200,
            Step::OpenByCy if self.is_blocked => return 403,
            Step::OpenByCy => {
                self.conversation = Conversation::Returning;
                return 409;
            }
        }
        204
    }

    /// Returns the status of a read of the public, the private and the direct channel.
    fn reads(&self) -> [u16; 3] {
        let direct = match (self.conversation, self.is_blocked) {
            (Conversation::Inside, false) => 200,
            (Conversation::Inside, true) => 403,
            _ => 404,
        };
        let public = if self.is_outsider() { 403 } else { 200 };
        let private = if self.is_in_private { 200 } else { 404 };
        [public, private, direct].map(|status| if self.is_banned { 403 } else { status })
    }
}

fn step() -> impl Strategy<Value = Step> {
    let rarely = || prop::bool::weighted(0.3);
    prop_oneof![
        2 => any::<bool>().prop_map(Step::Member),
        1 => any::<bool>().prop_map(Step::MembersOnly),
        1 => rarely().prop_map(Step::Ban),
        1 => rarely().prop_map(Step::BlockByAda),
        1 => rarely().prop_map(Step::BlockByCy),
        4 => prop::sample::select(&[Step::AddToPrivate, Step::OpenByAda, Step::OpenByCy][..]),
    ]
}

#[test]
fn the_rights_of_a_member_a_former_member_and_a_blocked_user_are_those_of_a_plain_model() {
    run(180, async {
        let it = open_team(1).await;
        let (id, server) = (&it.channel.server, it.server());
        let [ada, cy] = ["ada", "cy"].map(|user| it.user(1, user));
        done(&it.admin, "PUT", &format!("{server}/members/ada")).await;
        let channels = [
            it.channel.clone(),
            create_private(&ada, id, &[]).await,
            open_direct(&ada, id, &["cy"]).await,
        ];
        let set = async |api: &Api, is_on, path: &str| {
            status(api, if is_on { "PUT" } else { "DELETE" }, path).await
        };
        let open = async |api: &Api, other: &str| {
            let users = json!({ "users": [other] });
            send(api, "POST", &format!("{server}/direct"), users)
                .await
                .status
        };
        let rng = TestRng::deterministic_rng(RngAlgorithm::ChaCha);
        let (mut runner, mut model) = (
            TestRunner::new_with_rng(ProptestConfig::default(), rng),
            Model::default(),
        );
        for _ in 0..STEPS {
            let step = step().new_tree(&mut runner).unwrap().current();
            let found = match step {
                Step::Member(is_on) => set(&it.admin, is_on, &format!("{server}/members/cy")).await,
                Step::MembersOnly(is_on) => {
                    send(
                        &it.admin,
                        "PATCH",
                        &server,
                        json!({ "members_only": is_on }),
                    )
                    .await
                    .status
                }
                Step::Ban(is_on) => set(&it.admin, is_on, &format!("{server}/bans/cy")).await,
                Step::BlockByAda(is_on) => set(&ada, is_on, "/api/me/blocks/cy").await,
                Step::BlockByCy(is_on) => set(&cy, is_on, "/api/me/blocks/ada").await,
                Step::AddToPrivate => {
                    set(&ada, true, &format!("{}/members/cy", channels[1].path())).await
                }
                Step::OpenByAda => open(&ada, "cy").await,
                Step::OpenByCy => open(&cy, "ada").await,
            };
            assert_eq!(found, model.apply(step), "{step:?} leads to {model:?}");
            let mut readable = Vec::new();
            for (channel, expected) in channels.iter().zip(model.reads()) {
                assert_eq!(
                    status(&cy, "GET", &channel.messages()).await,
                    expected,
                    "{step:?} leads to {model:?}"
                );
                readable.extend((expected == 200).then_some(&channel.channel));
            }
            let list = send(&cy, "GET", &format!("{server}/channels"), Value::Null).await;
            match readable.is_empty() {
                true => assert_eq!(list.status, 403, "{model:?}"),
                false => {
                    let listed: Vec<Value> = list.json().unwrap();
                    assert_eq!(
                        crate::changes::column(&listed, "id"),
                        json!(readable),
                        "{model:?}"
                    );
                }
            }
        }
    });
}
