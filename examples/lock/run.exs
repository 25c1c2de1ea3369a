# Shares a lock with the Rust node of main.rs.

bank = :"bank@127.0.0.1"
ledger = {:ledger, bank}

{:ok, _} = Tiebeam.start_link(name: Shop, join: [bank], voters: [bank])

{:ok, token} = Tiebeam.Lock.acquire(Shop, "till", timeout: 60_000)
IO.puts("app:   holds the lock")

{:error, :held} = :rpc.call(bank, :till, :close, [])
IO.puts("bank:  fails to acquire it")

{:ok, lines} = GenServer.call(ledger, {:write, token, "sold an apple"})
:ok = Tiebeam.Lock.release(Shop, "till", token)
IO.puts("app:   wrote line #{lines} and released the lock")

{:ok, lines} = :rpc.call(bank, :till, :close, [])
IO.puts("bank:  acquired the lock and wrote line #{lines}")

# Simulates a delayed process that does not know that it lost the lock.
{:error, :stale} = GenServer.call(ledger, {:write, token, "sold a pear"})
IO.puts("app:   late write rejected: stale token")

# The usual pattern: the lock is released when the function returns, and the function is killed if
# the lock is lost.
{:ok, lines} =
  Tiebeam.Lock.with(Shop, "till", fn token ->
    {:ok, lines} = GenServer.call(ledger, {:write, token, "sold a pear"})
    lines
  end)

IO.puts("app:   acquired the lock and wrote line #{lines}")
