defmodule Tiebeam.Registry.Writes.Eventual do
  @moduledoc false
  # The eventually consistent scopes (all but `:strong`), in which each node registers its own
  # processes. `Tiebeam.Registry.Strong` has the same functions.
  #
  # The option `:instance` is that of `Tiebeam.Registry.Writes.Backpressure.call/3`.

  import Tiebeam.OTP, only: :macros
  import Tiebeam.Registry.Writes.Request, only: :macros

  alias Tiebeam.Registry.Name
  alias Tiebeam.Registry.Reads.Lookup
  alias Tiebeam.Registry.Writes.{Backpressure, Claim, Request}

  def register(cluster, name, pid, metadata, options) do
    with {:ok, request} <-
           Request.new(:register, options[:scope] || :default, name, pid, metadata, options),
         :ask <- Claim.try_register(cluster, request, options[:instance]),
         # The claim is also skipped if the process has exited.
         :ok <- Request.check_alive(pid),
         do: Request.call(cluster, name, request, options[:instance])
  end

  @doc "Like `register/5`, but fails for a taken name with any conflict policy."
  def acquire(cluster, name, pid, metadata, options) do
    if options[:on_conflict] == :standby do
      with :ask <- try_register(cluster, name, pid, metadata, options),
           :ok <- register(cluster, name, pid, metadata, [on_conflict: :notify] ++ options),
           do: register(cluster, name, pid, metadata, options)
    else
      register(cluster, name, pid, metadata, options)
    end
  end

  @doc "Registers a free name without blocking. Any other result than `:ok` needs `register/5`."
  def try_register(cluster, name, pid, metadata, options) do
    with {:ok, request} <-
           Request.new(:register, options[:scope] || :default, name, pid, metadata, options),
         do: Claim.try_register(cluster, request, options[:instance])
  end

  def register_async(process, name, pid, metadata, options) do
    reference = make_ref()

    with :ok <- Request.check_alive(pid),
         {:ok, request} <-
           Request.new(:register, options[:scope] || :default, name, pid, metadata, options) do
      send(process, gen_call({self(), reference}, request))
    else
      error -> send(self(), {reference, error})
    end

    reference
  end

  def unregister(cluster, name, options) do
    with {:ok, request} <-
           Request.new(:unregister, options[:scope] || :default, name, options[:pid]),
         do: Request.call(cluster, name, request)
  end

  @doc "Like `unregister/3`, but the caller receives the result as `{reference, result}`."
  def unregister_async(process, scope, name, pid) do
    with {:ok, request} <- Request.new(:unregister, scope, name, pid),
         do: send(process, gen_call({self(), make_ref()}, request))
  end

  # With `expected: {:ok, metadata}`, fails with `:stale` unless that metadata is current.
  def put_meta(cluster, scope, name, metadata, options \\ []) do
    expected = options[:expected] || :any

    with :ok <- Name.check_scope(scope),
         {:ok, bytes} <- Name.encode(name),
         {:ok, meta} <- Name.encode_meta(metadata) do
      entry = {{scope, Name.normalize(name)}, expected}
      request = request(command: {:update, scope, bytes, meta}, entry: entry)
      # Repeating a conditional update that took effect would apply its function twice.
      retries = if expected == :any, do: 1, else: 0
      Backpressure.call(cluster, request, retries: retries, instance: options[:instance])
    end
  end

  # Runs the function in the caller, and retries after a concurrent update.
  def update_meta(cluster, scope, name, fun) do
    case Lookup.entry(cluster, scope, name) do
      {_pid, old} ->
        with {:error, :stale} <- put_meta(cluster, scope, name, fun.(old), expected: {:ok, old}),
             do: update_meta(cluster, scope, name, fun)

      nil ->
        {:error, :unknown}
    end
  end
end
