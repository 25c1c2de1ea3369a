defmodule Tiebeam.Registry.Eventual do
  @moduledoc false
  # The scopes whose names each node gives to its own processes: all but `:strong`. `Tiebeam.Registry.Strong` has the same functions.

  alias Tiebeam.Registry.{Claim, Lookup, Name, Request}

  def register(cluster, name, pid, metadata, options) do
    with {:ok, request} <-
           Request.new(:register, options[:scope] || :default, name, pid, metadata, options),
         :ask <- Claim.take(cluster, request),
         # A process that has ended claims nothing.
         :ok <- Request.running(pid),
         do: Request.call(cluster, request)
  end

  def register_async(process, name, pid, metadata, options) do
    reference = make_ref()

    with :ok <- Request.running(pid),
         {:ok, request} <-
           Request.new(:register, options[:scope] || :default, name, pid, metadata, options) do
      send(process, {:"$gen_call", {self(), reference}, request})
    else
      error -> send(self(), {reference, error})
    end

    reference
  end

  def unregister(cluster, name, options) do
    with {:ok, request} <-
           Request.new(:unregister, options[:scope] || :default, name, options[:pid]),
         do: Request.call(cluster, request)
  end

  # With `{:ok, metadata}` as `expected`, fails with `:stale` unless the name still has it.
  def put_meta(cluster, scope, name, metadata, expected \\ :any) do
    with :ok <- Name.check_scope(scope),
         {:ok, bytes} <- Name.encode(name),
         {:ok, meta} <- Name.encode_meta(metadata) do
      entry = {{scope, Name.normalize(name)}, expected}
      Request.call(cluster, {:registry, {:update, scope, bytes, meta}, nil, nil, entry})
    end
  end

  # Runs the function in the caller, and again if another update came first.
  def update_meta(cluster, scope, name, fun) do
    case Lookup.entry(cluster, scope, name) do
      {_pid, old} ->
        with {:error, :stale} <- put_meta(cluster, scope, name, fun.(old), {:ok, old}),
             do: update_meta(cluster, scope, name, fun)

      nil ->
        {:error, :unknown}
    end
  end
end
