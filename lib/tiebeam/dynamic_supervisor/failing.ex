defmodule Tiebeam.DynamicSupervisor.Failing do
  @moduledoc false
  # Publishes failing children as names of their partition's process: `{supervisor name, id}` with
  # the metadata `%{reason: text, since: unix_milliseconds, failures: count, missing_code: boolean}`.
  # Every node can read them, even without a quorum.
  #
  # A partition must not block, so changes are asynchronous. It ignores their replies.

  alias Tiebeam.DynamicSupervisor.{Child, Config}
  alias Tiebeam.{Registry, Table}

  @scope :tiebeam_failing

  # Maximum size of a reason, in bytes. An outage can make all children fail.
  @max_reason 500

  @doc "Lists a child as failing. Code that cannot read the handoff states counts as missing."
  @spec put(Config.t(), Registry.name(), {Child.exit(), reason :: term}, boolean) :: term
  def put(%{cluster: cluster, name: name}, id, {exit, reason}, awaits_rollback?) do
    text = reason |> Exception.format_exit() |> truncate()
    options = [scope: @scope, on_conflict: :notify, resolve: nil]

    Table.if_running(:ok, fn ->
      metadata =
        case Registry.lookup(cluster, {name, id}, scope: @scope) do
          {_pid, %{failures: count} = last} -> %{last | reason: text, failures: count + 1}
          _first -> %{reason: text, since: System.os_time(:millisecond), failures: 1}
        end

      metadata = Map.put(metadata, :missing_code, exit == :missing_code or awaits_rollback?)
      Registry.register_async(cluster, {name, id}, self(), metadata, options)
    end)
  end

  defp truncate(<<head::binary-size(@max_reason), _rest::binary>>) do
    with {_incomplete, valid, _rest} <- :unicode.characters_to_binary(head), do: valid
  end

  defp truncate(text), do: text

  @spec delete(Config.t(), Registry.name()) :: term
  def delete(%{cluster: cluster, name: name}, id) do
    Table.if_running(:ok, fn ->
      Registry.Eventual.unregister_async(Table.process(cluster), @scope, {name, id}, self())
    end)
  end

  @doc "Waits until a local partition's earlier `delete/2` of a child is visible."
  @spec sync(Tiebeam.DynamicSupervisor.t(), Registry.name()) :: term
  def sync({cluster, name}, id) do
    Table.if_running(:ok, fn ->
      if Registry.registered?(cluster, {name, id}, scope: @scope),
        do: Registry.Backpressure.call(cluster, :settle)
    end)
  end

  @doc "Returns whether a child of any supervisor fails because its node lacks its code."
  @spec missing_code?(Tiebeam.name()) :: boolean
  def missing_code?(cluster),
    do: Enum.any?(Registry.Scan.failing(cluster), &match?({_, _, _, %{missing_code: true}}, &1))

  @spec list(Tiebeam.DynamicSupervisor.t()) :: [Tiebeam.DynamicSupervisor.failing_child()]
  def list({cluster, name}) do
    all = [{{:"$1", :"$2", :"$3"}, [], [{{:"$1", :"$2", :"$3"}}]}]

    for {{^name, id}, pid, %{reason: reason}} <- Registry.select(cluster, all, scope: @scope),
        do: %{id: id, node: node(pid), reason: reason}
  end
end
