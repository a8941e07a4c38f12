//! A batch outlives the control node that submitted it. Another one finds it by name, and collects the results.
//!
//! ```text
//! cargo run -p examples --bin batch
//! ```

use phalanx::prelude::*;

job_class! {
    /// Counts the primes in the block of 1,000 numbers that starts with the given one.
    struct Primes = "primes", version 1 { task: u64 => usize }
}

fn is_prime(number: &u64) -> bool {
    *number > 1 && (2..=number.isqrt()).all(|divisor| !number.is_multiple_of(divisor))
}

#[tokio::main]
pub(crate) async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let secret = Secret::random();
    let control = || Control::builder("demo", &secret).listen("127.0.0.1:0").expected_controls(2);
    let first = control().start().await?;
    let second = control().peers(first.local_addr()).start().await?;
    let worker = Worker::builder("demo", &secret)
        .peers(second.local_addr())
        .job::<Primes>(task_fn(async |start: u64| Ok((start..start + 1_000).filter(is_prime).count())))
        .start()
        .await?;
    worker.wait_ready().await?;

    let blocks = (0..100).map(|block| block * 1_000);
    first.batch::<Primes>(blocks).name("primes").retries(2).submit().await?;
    first.shutdown().await;

    let batch = second.batches().attach::<Primes>("primes").await?;
    let (mut results, mut primes) = (batch.results(), 0);
    while let Some(result) = results.next().await {
        let (_index, count) = result?;
        primes += count?;
    }
    println!("{primes} primes below 100000");
    Ok(())
}
