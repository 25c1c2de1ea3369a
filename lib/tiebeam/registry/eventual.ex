defmodule Tiebeam.Registry.Eventual do
  @moduledoc false
  # The eventually consistent scopes (all but `:strong`), in which each node registers its own
  # processes. `Tiebeam.Registry.Strong` has the same functions.

  import Tiebeam.OTP, only: :macros

  alias Tiebeam.Registry.{Backpressure, Claim, Lookup, Name, Request}

  def register(cluster, name, pid, metadata, options) do
    with {:ok, request} <-
           Request.new(:register, options[:scope] || :default, name, pid, metadata, options),
         :ask <- Claim.try_register(cluster, request),
         # The claim is also skipped if the process has exited.
         :ok <- Request.check_alive(pid),
         do: Request.call(cluster, name, request)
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

  # If `expected` is `{:ok, metadata}`, fails with `:stale` unless that metadata is current.
  def put_meta(cluster, scope, name, metadata, expected \\ :any) do
    with :ok <- Name.check_scope(scope),
         {:ok, bytes} <- Name.encode(name),
         {:ok, meta} <- Name.encode_meta(metadata) do
      entry = {{scope, Name.normalize(name)}, expected}
      request = {:registry, {:update, scope, bytes, meta}, nil, nil, entry}
      # Repeating a conditional update that took effect would apply its function twice.
      Backpressure.call(cluster, request, if(expected == :any, do: 1, else: 0))
    end
  end

  # Runs the function in the caller, and retries after a concurrent update.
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
