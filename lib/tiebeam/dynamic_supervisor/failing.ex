defmodule Tiebeam.DynamicSupervisor.Failing do
  @moduledoc false
  # Publishes failing children as names of their partition's process: `{supervisor name, id}` with
  # the metadata `%{reason: text}`. Every node can read them, even without a quorum.

  alias Tiebeam.DynamicSupervisor.Config
  alias Tiebeam.{Registry, Table}

  @scope :tiebeam_failing

  # Maximum size of a reason, in bytes. An outage can make all children fail.
  @max_reason 500

  @doc "Lists a child as failing. The caller may receive a reply, which it must ignore."
  @spec put(Config.t(), Registry.name(), reason :: term) :: term
  def put(%{cluster: cluster, name: name}, id, reason) do
    metadata = %{reason: reason |> Exception.format_exit() |> truncate()}
    options = [scope: @scope, on_conflict: :notify, resolve: nil]
    partition = self()

    Table.served(:ok, fn ->
      case Registry.lookup(cluster, {name, id}, scope: @scope) do
        {^partition, ^metadata} -> :ok
        {^partition, _other} -> Registry.update_meta(cluster, {name, id}, metadata, scope: @scope)
        _other -> Registry.register_async(cluster, {name, id}, partition, metadata, options)
      end
    end)
  end

  defp truncate(<<head::binary-size(@max_reason), _rest::binary>>) do
    with {_incomplete, valid, _rest} <- :unicode.characters_to_binary(head), do: valid
  end

  defp truncate(text), do: text

  @spec delete(Config.t(), Registry.name()) :: term
  def delete(%{cluster: cluster, name: name}, id) do
    options = [scope: @scope, pid: self()]
    Table.served(:ok, fn -> Registry.unregister(cluster, {name, id}, options) end)
  end

  @spec list(Tiebeam.DynamicSupervisor.t()) :: [Tiebeam.DynamicSupervisor.failing_child()]
  def list({cluster, name}) do
    all = [{{:"$1", :"$2", :"$3"}, [], [{{:"$1", :"$2", :"$3"}}]}]

    for {{^name, id}, pid, %{reason: reason}} <- Registry.select(cluster, all, scope: @scope),
        do: %{id: id, node: node(pid), reason: reason}
  end
end
