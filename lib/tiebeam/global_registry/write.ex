defmodule Tiebeam.GlobalRegistry.Write do
  @moduledoc false
  # Changes the caller's entries in a `Tiebeam.GlobalRegistry`: in the view's instance of the
  # cluster, or through the owner while the cluster is stopped. The functions raise if the view is
  # stale, so they run in `Owner.with_view/2`.

  alias Tiebeam.Registry
  alias Tiebeam.GlobalRegistry.Owner
  alias Tiebeam.Registry.{Name, View}
  alias Tiebeam.Registry.API.Via
  alias Tiebeam.Registry.Writes.{Backpressure, Eventual, Request}

  @type result :: :ok | {:error, Registry.error()}

  @doc "Replaces the caller's values under a key. An empty list removes the key."
  @spec put(View.t(), key :: term, [term]) :: result
  def put(%{offline: nil} = view, key, values),
    do: view |> put_online(key, values) |> unless_stopping(view)

  def put(view, key, []), do: Owner.put_offline(view, key, [])

  def put(view, key, values) do
    with {:ok, _bytes} <- Name.encode(key),
         {:ok, _bytes} <- Name.encode_meta(View.pack(values)),
         do: Owner.put_offline(view, key, values)
  end

  @doc "Replaces the value of a unique key that the caller has."
  @spec update(View.t(), key :: term, value :: term) :: result
  def update(%{offline: nil} = view, key, value) do
    view.cluster
    |> Eventual.put_meta(view.scope, key, value, instance: view.instance)
    |> unless_stopping(view)
  end

  def update(view, key, value), do: put(view, key, [value])

  defp put_online(%{kind: :unique} = view, key, [value]) do
    options = [{:instance, view.instance} | view.conflict]
    Via.register({view.cluster, view.scope, key}, self(), value, options)
  end

  defp put_online(%{kind: :unique} = view, key, []), do: request(view, :unregister, key, nil)
  defp put_online(view, key, []), do: request(view, :leave, key, nil)
  defp put_online(view, key, values), do: request(view, :join, key, View.pack(values))

  defp request(view, command, key, metadata) do
    with {:ok, request} <- Request.new(command, view.scope, key, self(), metadata),
         do: Request.call(view.cluster, key, request, view.instance)
  end

  # A stopping server rejects changes, and does not reply to `:settle`. That call raises once the
  # cluster has stopped, so the change is repeated offline.
  defp unless_stopping(result, view) do
    if result == {:error, :left},
      do: Backpressure.call(view.cluster, :settle, instance: view.instance)

    result
  end
end
