defmodule Tiebeam.Lock do
  @moduledoc """
  Locks that all nodes of a cluster agree on, BEAM or Rust, with fencing tokens.

      iex> Tiebeam.Lock.with(MyApp.Cluster, "billing", fn token -> token > 0 end)
      {:ok, true}

  A lock has a name as in `Tiebeam.Registry`, and belongs to a process. It is released by `release/3`, when its process ends, after its
  `:ttl` if it has one, and when the node is gone or cut off for as long as the cluster's option `:session_ttl`. A process that loses its
  lock without releasing it gets this message, before any other process can get the lock (if the clocks of the two nodes run at the same
  speed):

      {:tiebeam, cluster, {:lost, :lock, name, token}}

  A process may be delayed, and act after it has lost the lock. So each lock has a token, a number that grows with each grant: the
  protected resource should refuse a token that is less than the greatest one it has seen.

  ## Consistency

  Acquiring, holding and releasing are linearizable and need a majority. `list/1` reads the data of this node. The errors are those of
  `t:Tiebeam.Leader.error/0`. If the result is `{:error, :unknown}` and the lock was granted after all, it is released automatically.
  """

  alias Tiebeam.{Arguments, Codec, Leader, Leadership, Registry, Table, Telemetry}
  alias Tiebeam.Leadership.Guard
  alias Tiebeam.Registry.{Key, Name}

  @typedoc "Any term that is a valid `t:Tiebeam.Registry.name/0`."
  @type name :: Registry.name()

  @typedoc "A number that grows with each grant."
  @type token :: pos_integer

  @typedoc "A lock with its holder. `:pid` is `nil` if this node cannot decode the holder's process."
  @type holding :: %{name: name, token: token, pid: pid | nil, metadata: term}

  @typedoc "The reason why a lock was not acquired; `:held`: another process has it."
  @type error :: :held | Registry.invalid() | Leader.error()

  # The group learns a moment later that a process of this node has ended. `try_acquire/3` waits for that, but no longer than this, in
  # milliseconds: a lock that is still held then is from before a crash of the cluster's server, and lasts until the session is over.
  @learns 500

  # The pause before this node looks again, in milliseconds.
  @pause 5

  @doc """
  Acquires a lock for the calling process. Waits while another process has it, at most `:timeout` milliseconds (default 5,000), then
  returns `{:error, :held}`. Waiting processes get the lock in no particular order.

  Options: `:timeout`; `:ttl`, the lifetime of the lock in milliseconds (500 to 64,800,000, which is 18 hours; by default it lasts until it
  is released or the process ends); `:metadata`, which `list/1` shows.

  Locks are not reentrant: a process that already has the lock waits like any other.

      iex> {:ok, token} = Tiebeam.Lock.acquire(MyApp.Cluster, {:invoice, 7}, ttl: 10_000)
      iex> Tiebeam.Lock.release(MyApp.Cluster, {:invoice, 7}, token)
      :ok
  """
  @spec acquire(Tiebeam.name(), name, keyword) :: {:ok, token} | {:error, error}
  def acquire(cluster, name, options \\ []), do: take(cluster, name, true, options)

  @doc """
  Acquires a lock like `acquire/3`, but does not wait for another process: if the lock is held, the result is `{:error, :held}`. If the
  holder was a process of this node that has just ended, this first waits until the cluster knows that, for at most half a second.

      iex> {:ok, token} = Tiebeam.Lock.try_acquire(MyApp.Cluster, "once")
      iex> Task.await(Task.async(fn -> Tiebeam.Lock.try_acquire(MyApp.Cluster, "once") end))
      {:error, :held}
      iex> Tiebeam.Lock.release(MyApp.Cluster, "once", token)
      :ok
  """
  @spec try_acquire(Tiebeam.name(), name, keyword) :: {:ok, token} | {:error, error}
  def try_acquire(cluster, name, options \\ []), do: take(cluster, name, false, options)

  defp take(cluster, name, wait?, options) do
    options = Arguments.options!(options, timeout: Leadership.timeout(), ttl: nil, metadata: nil)
    pid = self()
    value = Leadership.holder(pid, options.metadata)

    with {:ok, bytes} <- Name.encode(name) do
      command = {:acquire, :lock, bytes, value, options.ttl, Codec.encode(pid), wait?}

      span(cluster, :acquire, name, fn ->
        deadline = now() + options.timeout
        ask = fn -> Leadership.ask(cluster, command, max(deadline - now(), 0), pid) end
        answer = ask.()
        until = min(deadline, now() + @learns)
        answer = if wait?, do: answer, else: outlast(answer, {cluster, bytes}, ask, until)

        case answer do
          {:done, token} -> {:ok, token}
          other -> Leadership.error(other)
        end
      end)
    end
  end

  # Asks again when a lock is free that a process of this node held, which has ended.
  defp outlast({:held, value, token} = held, lock, ask, until) do
    if ended?(value) and freed?(lock, token, until),
      do: outlast(ask.(), lock, ask, until),
      else: held
  end

  defp outlast(answer, _lock, _ask, _until), do: answer

  # Waits until this node's copy no longer has the lock under this token. The group itself is not asked: its members write each request to
  # disk.
  defp freed?({cluster, bytes} = lock, token, until) do
    Process.sleep(@pause)

    cond do
      now() >= until ->
        false

      match?(
        {:holder, {^token, _value}},
        Leadership.ask(cluster, {:holder, :lock, bytes, :local}, 0)
      ) ->
        freed?(lock, token, until)

      true ->
        true
    end
  end

  # Without a value the lock was given back a moment ago, or this node is about to learn who has it.
  defp ended?(nil), do: true

  defp ended?(value) do
    case Codec.decode(value) do
      {:ok, {holder, _meta}} when is_pid(holder) -> Leadership.ended?(holder)
      _ -> false
    end
  end

  defp now, do: System.monotonic_time(:millisecond)

  @doc """
  Extends a lock to at least `ttl` milliseconds from now. `{:error, :not_held}` means that the lock is not, or no longer, held under this
  token: stop the protected work.

  A lock without `:ttl` needs no renewal.

      iex> {:ok, token} = Tiebeam.Lock.acquire(MyApp.Cluster, "renewed", ttl: 1_000)
      iex> Tiebeam.Lock.renew(MyApp.Cluster, "renewed", token, 10_000)
      :ok
      iex> Tiebeam.Lock.renew(MyApp.Cluster, "renewed", token + 1, 10_000)
      {:error, :not_held}
  """
  @spec renew(Tiebeam.name(), name, token, ttl :: pos_integer, keyword) ::
          :ok | {:error, :not_held | error}
  def renew(cluster, name, token, ttl, options \\ []) do
    %{ttl: ttl, timeout: timeout} =
      Arguments.options!([{:ttl, ttl} | options], ttl: nil, timeout: Leadership.timeout())

    with {:ok, bytes} <- Name.encode(name) do
      command = {:renew, :lock, bytes, token!(token), ttl}
      span(cluster, :renew, name, fn -> done(cluster, command, timeout) end)
    end
  end

  @doc """
  Releases a lock. `{:error, :not_held}` means that it was not, or no longer, held under this token.

  Any process on this node that has the token may release the lock. Options: `:timeout`.
  """
  @spec release(Tiebeam.name(), name, token, keyword) :: :ok | {:error, :not_held | error}
  def release(cluster, name, token, options \\ []) do
    %{timeout: timeout} = Arguments.options!(options, timeout: Leadership.timeout())

    with {:ok, bytes} <- Name.encode(name) do
      command = {:release, :lock, bytes, token!(token)}
      span(cluster, :release, name, fn -> done(cluster, command, timeout) end)
    end
  end

  defp span(cluster, operation, name, request),
    do:
      Telemetry.span(
        [:lock, :request],
        %{cluster: cluster, operation: operation, name: name},
        request
      )

  defp done(cluster, command, timeout) do
    with {:ok, _token} <- Leadership.change(cluster, command, timeout), do: :ok
  end

  defp token!(token) do
    if Arguments.revision?(token),
      do: token,
      else: raise(ArgumentError, "expected a token to be a number, got: #{inspect(token)}")
  end

  @doc """
  Acquires a lock, runs a function with its token, and releases the lock.

  The function runs in its own process, which is killed when the lock is lost; then the result is `{:error, :lost}`. With `:ttl` that
  happens after this time at the latest. If the function fails, the caller exits with the same reason. If the caller ends, the function is
  killed. The options are those of `acquire/3`.

      iex> Tiebeam.Lock.with(MyApp.Cluster, "report", [timeout: 1_000], fn _token -> :written end)
      {:ok, :written}
  """
  @spec with(Tiebeam.name(), name, keyword, (token -> result)) ::
          {:ok, result} | {:error, :lost | error}
        when result: term
  def with(cluster, name, options \\ [], work) when is_function(work, 1) do
    guard = %{
      take: {__MODULE__, :acquire, [cluster, name, options]},
      left: {Guard, :unlimited, []},
      release: {__MODULE__, :release, [cluster, name]}
    }

    Guard.run(cluster, guard, work)
  end

  @doc """
  Returns the locks that are held, as far as this node knows, ordered by name. Reads a table and never waits.

      iex> {:ok, token} = Tiebeam.Lock.acquire(MyApp.Cluster, "listed", metadata: :nightly)
      iex> held = Tiebeam.Lock.list(MyApp.Cluster)
      iex> Enum.find(held, &(&1.name == "listed")) == %{name: "listed", token: token, metadata: :nightly, pid: self()}
      true
  """
  @spec list(Tiebeam.name()) :: [holding]
  def list(cluster) do
    rows = :ets.select(Table.agreed_of(cluster), [{{{:lock, :_}, :_, :_, :_}, [], [:"$_"]}])

    for {{:lock, key}, token, pid, metadata} <- rows,
        do: %{name: Key.to_name(key), token: token, pid: pid, metadata: metadata}
  end
end
