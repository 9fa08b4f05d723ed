//! Runs a member for a test. Dropping it stops the member and deletes its files.

#![expect(clippy::print_stdout, reason = "an example shows what it does")]

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let member = server::Server::temporary().await?;
    let client = member.client().await?;
    client.put("greeting", "hello").await?;
    println!("{}", client.get("greeting").await?.kvs[0].value.escape_ascii());
    Ok(())
}
