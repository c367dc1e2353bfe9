//! Millions of states of a group are made of far fewer states of a node. A step is a pure function of node and input,
//! and the invariants are one of what is observed, so each is computed once.

use std::collections::HashMap;
use std::rc::Rc;

use super::instance::Cost;
use super::instance::Instance;
use super::invariants::History;
use super::invariants::Invariant;
use super::invariants::Observed;
use super::invariants::check_configuration;
use super::invariants::check_leadership;
use super::message::Message;
use super::node::Node;
use super::node::Step;
use super::node_set::PerNode;
use super::numbered::Mixed;
use super::numbered::Numbered;
use super::shell::Shell;

#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub enum Input {
    Step(Step),
    Message(u32),
}

/// The node after a step, and the messages that it has sent.
type Output = (u32, Rc<[u32]>);

#[derive(Default)]
pub struct Memo {
    pub nodes: Numbered<Node>,
    pub messages: Numbered<Message>,
    pub histories: Numbered<History>,
    observations: Numbered<Observed>,
    /// These two by the number of the node.
    observed: Vec<u32>,
    steps: Vec<Box<[(Step, Cost)]>>,
    outputs: HashMap<(u32, Input), Output, Mixed>,
    checked: HashMap<(u32, PerNode), u32, Mixed>,
}

impl Memo {
    pub fn add_node(&mut self, node: Node, instance: &Instance) -> u32 {
        let number = self.nodes.number(node);
        if number as usize == self.observed.len() {
            let node = &self.nodes[number];
            self.observed
                .push(self.observations.number(Observed::of(node)));
            self.steps.push(node.steps(instance).into());
        }
        number
    }

    pub fn steps(&self, node: u32) -> &[(Step, Cost)] {
        &self.steps[node as usize]
    }

    pub fn run(
        &mut self,
        node: u32,
        input: Input,
        instance: &Instance,
    ) -> Result<Output, Invariant> {
        if let Some(output) = self.outputs.get(&(node, input)) {
            return Ok(output.clone());
        }
        let mut shell = Shell::new(self.nodes[node].clone(), instance);
        match input {
            Input::Step(step) => shell.take(step),
            Input::Message(message) => shell.receive(&self.messages[message]),
        }
        shell.broken.map_or(Ok(()), Err)?;
        check_leadership(&shell.node)?;
        check_configuration(&shell.node)?;
        if !instance.has_crashes() && shell.node.core().is_none() {
            shell.node.disk.forget_versions();
        }
        let sent = shell
            .sent
            .into_iter()
            .map(|it| self.messages.number(it))
            .collect();
        let output = (self.add_node(shell.node, instance), sent);
        self.outputs.insert((node, input), Output::clone(&output));
        Ok(output)
    }

    /// Returns the history with what the nodes show now.
    pub fn check(&mut self, history: u32, nodes: PerNode) -> Result<u32, Invariant> {
        let observed: PerNode = nodes.iter().map(|it| self.observed[it as usize]).collect();
        if let Some(after) = self.checked.get(&(history, observed)) {
            return Ok(*after);
        }
        let nodes: Vec<_> = observed.iter().map(|it| &self.observations[it]).collect();
        let after = self.histories[history].after(&nodes)?;
        let after = self.histories.number(after);
        self.checked.insert((history, observed), after);
        Ok(after)
    }
}
