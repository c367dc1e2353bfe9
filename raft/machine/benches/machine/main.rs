//! Measures encoding, decoding and applying a batch of 64 messages, without disk or network. Run it with
//! `make bench-micro` on an idle machine: a concurrent build makes the results meaningless.

mod rows;

use accord_machine::Batch;
use accord_machine::channel::Command;
use criterion::{BatchSize, Criterion, Throughput, criterion_group, criterion_main};

use rows::{Channel, POSTS};

fn codecs(criterion: &mut Criterion) {
    let channel = Channel::new();
    let commands = channel.commands();
    let payload = channel.encode(&commands);
    let mut group = criterion.benchmark_group("batch_of_64");
    group.throughput(Throughput::Elements(POSTS));
    group.bench_function("encode", |bench| bench.iter(|| channel.encode(&commands)));
    group.bench_function("decode", |bench| {
        bench.iter(|| {
            let batch = Batch::read(&payload).expect("it was just written");
            let commands = batch.parts()[0].commands::<Command<'_>>();
            commands.expect("it was just written").len()
        });
    });
    group.finish();
}

/// Applies each batch once, to a channel that already has many batches.
fn apply(criterion: &mut Criterion) {
    apply_to(criterion, "apply", Channel::new());
    apply_to(criterion, "apply_keyed", Channel::keyed());
}

fn apply_to(criterion: &mut Criterion, name: &str, mut channel: Channel) {
    let mut group = criterion.benchmark_group("batch_of_64");
    group.throughput(Throughput::Elements(POSTS));
    group.bench_function(name, |bench| {
        // Run sequentially, because each batch continues the previous batch's counters.
        let channel = std::cell::RefCell::new(&mut channel);
        bench.iter_batched(
            || {
                let channel = channel.borrow();
                channel.encode(&channel.commands())
            },
            |payload| {
                let mut channel = channel.borrow_mut();
                let (applied, writes) = channel.apply(&payload);
                channel.keep(&applied, writes);
                applied
            },
            BatchSize::PerIteration,
        );
    });
    group.finish();
}

criterion_group!(machine, codecs, apply);
criterion_main!(machine);
