defmodule Tiebeam.Table do
  @moduledoc false
  # The ETS tables that callers read. A separate process owns them, so that they survive the server. Only the server writes them, except
  # for names that callers claim (`Tiebeam.Registry.Claim`). The table with the cluster's name is read most often:
  #
  # | table | rows |
  # |---|---|
  # | names (has the cluster's name) | `{{scope, name}, pid, meta, owner or {:claim, caller, on_conflict}}`, `{{scope}, count}`, `{:process, atom, counter of claims, whether there may be any}`, `{:members, table}`, `{:groups, table}`, `{:agreed, table}`, `{:options, conflict, group?}`, `{:reporter, reporter}`, `{:leader, node, term}`, `{:lease, term, until}`, `{:readiness, readiness}`, `{:missed, at}` |
  # | groups | `{{scope, group, pid}, meta, owner}` |
  # | members | `{node, member}`, `{{:vital, :health or :metrics}, map}`, `{{:option, key}, value}`, `{{:subscriber, pid}}`, `{{:watcher, pid}}`, `{{:blind, pid}}`, `{{:service_watch, reference}, pid, filter}`, `{{:choice, pid, scope, name}, on_conflict, resolve}`, `{{:guest, pid, scope, group}, request}`, `{{:manager, kind, name}, {pid, policy}}` |
  # | agreed | `{{:key, binary}, revision, value}`, `{{:lock or :singleton or :name, name}, token, pid, meta}` |
  #
  # `Tiebeam.Registry.Driver` writes the rows of names and groups. `Tiebeam.Leadership.Driver` writes the table `agreed`, and keeps
  # `{{:leader_subscriber, pid}}` and `{{:key_watcher, pid, prefix}}` in the table of members.

  alias Tiebeam.{Member, Native}

  # How long a node counts as missing others after a dial that failed, in microseconds: longer than the pauses between its dials, which
  # reach a minute. The same value as on a Rust node.
  @missing 120_000_000

  @spec new(name :: atom, process :: atom, metadata :: binary) :: :ok
  def new(name, process, metadata) do
    :ets.new(name, [:named_table, :set, :public, read_concurrency: true, write_concurrency: true])
    members = :ets.new(Tiebeam.Members, [:ordered_set, :public, read_concurrency: true])
    groups = :ets.new(Tiebeam.Groups, [:ordered_set, :public, read_concurrency: true])
    agreed = :ets.new(Tiebeam.Agreed, [:ordered_set, :public, read_concurrency: true])
    :ets.insert(members, {{:option, :metadata}, metadata})

    :ets.insert(name, [
      {:process, process, :atomics.new(1, []), false},
      {:members, members},
      {:groups, groups},
      {:agreed, agreed}
    ])

    :ok
  end

  @doc "Returns all members, ordered by name."
  @spec members(atom) :: [Member.t()]
  def members(name) do
    read(name, fn -> :ets.select(members_of(name), [{{:"$1", :"$2"}, [{:is_atom, :"$1"}], [:"$2"]}]) end)
  end

  @spec member(atom, node) :: Member.t() | nil
  def member(name, node) do
    case read(name, fn -> :ets.lookup(members_of(name), node) end) do
      [{^node, member}] -> member
      [] -> nil
    end
  end

  @doc "Returns whether a node is a suspect."
  @spec suspect?(atom, node) :: boolean
  def suspect?(name, node), do: match?(%Member{status: :suspect}, member(name, node))

  @spec health(atom) :: Tiebeam.health()
  def health(name), do: read(name, fn -> :ets.lookup_element(members_of(name), {:vital, :health}, 2) end)

  @spec metrics(atom) :: Tiebeam.metrics()
  def metrics(name), do: read(name, fn -> :ets.lookup_element(members_of(name), {:vital, :metrics}, 2) end)

  @doc "Returns the registered name of the cluster's server."
  @spec process(atom) :: atom
  def process(name) do
    read(name, fn -> :ets.lookup_element(name, :process, 2) end)
  end

  @doc "Returns whether this is the first call for `what`, for messages that are logged only once."
  @spec first?(atom, what :: atom) :: boolean
  def first?(name, what), do: :ets.insert_new(members_of(name), {{:option, {:said, what}}, true})

  @doc "Returns the present server, or the last one; `nil` if there was none yet."
  @spec server(atom) :: pid | nil
  def server(name) do
    case :ets.lookup(members_of(name), {:option, :server}) do
      [{_key, server}] -> server
      [] -> nil
    end
  end

  @doc "Makes the caller the cluster's server."
  @spec put_server(atom) :: true
  def put_server(name), do: :ets.insert(members_of(name), {{:option, :server}, self()})

  @doc "Returns the server's name, the counter of claims, and whether callers may make claims: see `Tiebeam.Registry.Claim`."
  @spec claims(atom) :: {atom, :atomics.atomics_ref(), boolean}
  def claims(name) do
    [{:process, process, counter, open}] = read(name, fn -> :ets.lookup(name, :process) end)
    {process, counter, open}
  end

  @spec set_claims(atom, boolean) :: boolean
  def set_claims(name, open), do: :ets.update_element(name, :process, {4, open})

  @doc "Stores options of the cluster: see `conflict/1` and `group?/1`."
  @spec put_options(atom, conflict :: keyword, group? :: boolean) :: true
  def put_options(name, conflict, group?), do: :ets.insert(name, {:options, conflict, group?})

  @spec put_reporter(atom, Tiebeam.Reporter.t()) :: true
  def put_reporter(name, reporter), do: :ets.insert(name, {:reporter, reporter})

  @doc "Returns the cluster's reporter, or `nil` if the cluster does not run."
  @spec reporter(atom) :: Tiebeam.Reporter.t() | nil
  def reporter(name) do
    :ets.lookup_element(name, :reporter, 2)
  rescue
    ArgumentError -> nil
  end

  @doc "Returns the cluster's options about conflicts of names: `:on_conflict`, `:resolve`, both or neither."
  @spec conflict(atom) :: keyword
  def conflict(name) do
    case read(name, fn -> :ets.lookup(name, :options) end) do
      [{:options, conflict, _group?}] -> conflict
      [] -> []
    end
  end

  @doc "Returns whether this node takes part in a group that agrees on a leader. Also true while the cluster is not started yet."
  @spec group?(atom) :: boolean
  def group?(name),
    do:
      :ets.whereis(name) == :undefined or not :ets.member(name, :options) or
        :ets.lookup_element(name, :options, 3)

  @doc "Returns the metadata of this node: the option, or the value that replaced it."
  @spec metadata(atom) :: binary
  def metadata(name), do: :ets.lookup_element(members_of(name), {:option, :metadata}, 2)

  @spec put_metadata(atom, binary) :: true
  def put_metadata(name, metadata), do: :ets.insert(members_of(name), {{:option, :metadata}, metadata})

  @spec put(atom, Member.t()) :: true
  def put(name, member), do: :ets.insert(members_of(name), {member.node, member})

  @doc "Writes values that change without a notice: the members' round trips, health and metrics."
  @spec refresh(atom, [Member.t()], Tiebeam.health(), Tiebeam.metrics()) :: true
  def refresh(name, members, health, metrics) do
    vitals = [{{:vital, :health}, health}, {{:vital, :metrics}, metrics}]
    :ets.insert(members_of(name), vitals ++ for(member <- members, do: {member.node, member}))
  end

  @spec delete(atom, Member.t()) :: true
  def delete(name, member), do: :ets.delete(members_of(name), member.node)

  @spec subscribe(atom, pid) :: true
  def subscribe(name, pid), do: :ets.insert(members_of(name), {{:subscriber, pid}})

  @spec unsubscribe(atom, pid) :: true
  def unsubscribe(name, pid), do: :ets.delete(members_of(name), {:subscriber, pid})

  @spec subscribers(atom) :: [pid]
  def subscribers(name), do: :ets.select(members_of(name), [{{{:subscriber, :"$1"}}, [], [:"$1"]}])

  @typedoc "What a manager is for. A singleton has one only if it needs no voters. `:replica` is a `Tiebeam.DynamicSupervisor.Replica`."
  @type placed :: :ring | :pool | :singleton | :replica

  @doc "Returns the manager of a ring or a pool on this node, which may have ended, and its policy."
  @spec manager(atom, placed, Tiebeam.Registry.name()) :: {pid, Tiebeam.Placement.Policy.t()} | nil
  def manager(name, kind, task) do
    case read(name, fn -> :ets.lookup(members_of(name), {:manager, kind, task}) end) do
      [{_key, manager}] -> manager
      [] -> nil
    end
  end

  @doc "Stores the caller as manager, unless another running process is stored."
  @spec put_new_manager(atom, placed, Tiebeam.Registry.name(), {pid, Tiebeam.Placement.Policy.t()}) ::
          :ok | {:error, pid}
  def put_new_manager(name, kind, task, {pid, _policy} = manager) do
    members = read(name, fn -> members_of(name) end)
    key = {:manager, kind, task}

    case not :ets.insert_new(members, {key, manager}) and :ets.lookup(members, key) do
      false ->
        :ok

      [{_key, {^pid, _policy}}] ->
        :ok

      [{_key, {other, _policy}} = row] ->
        if Process.alive?(other) do
          {:error, other}
        else
          # Deletes only this row, because another caller may have replaced it.
          :ets.delete_object(members, row)
          put_new_manager(name, kind, task, manager)
        end

      [] ->
        put_new_manager(name, kind, task, manager)
    end
  end

  @doc "Tells the manager of a ring or a pool that the table of claims changed, if there is one."
  @spec tell_manager(:ets.table(), placed, Tiebeam.Registry.name()) :: :ok
  def tell_manager(members, kind, task) do
    for {_key, {pid, _policy}} <- :ets.lookup(members, {:manager, kind, task}), do: send(pid, :changed)
    :ok
  end

  @doc "Tells all managers that the participants or the leader changed."
  @spec tell_managers(:ets.table()) :: :ok
  def tell_managers(members) do
    for pid <- :ets.select(members, [{{{:manager, :_, :_}, {:"$1", :_}}, [], [:"$1"]}]),
        do: send(pid, :changed)

    :ok
  end

  @spec delete_manager(atom, placed, Tiebeam.Registry.name(), pid) :: :ok
  def delete_manager(name, kind, task, pid) do
    :ets.select_delete(members_of(name), [
      {{{:manager, kind, :"$1"}, {pid, :_}}, [{:"=:=", :"$1", {:const, task}}], [true]}
    ])

    :ok
  end

  @doc "Returns the result of `ask`, or `otherwise` if the cluster's server ends meanwhile: it may end at any moment, and its tables with it."
  @spec served(otherwise, (() -> result)) :: otherwise | result when otherwise: term, result: term
  def served(otherwise, ask) do
    ask.()
  rescue
    ArgumentError -> otherwise
  catch
    :exit, _reason -> otherwise
  end

  @doc "Raises the error for a cluster that does not run on this node."
  @spec no_cluster!(term, Exception.stacktrace()) :: no_return
  def no_cluster!(name, stacktrace) when is_atom(name) do
    reraise ArgumentError,
            "there is no cluster #{inspect(name)} on this node. " <>
              "Start it in a supervision tree: {Tiebeam, name: #{inspect(name)}}",
            stacktrace
  end

  def no_cluster!(name, _stacktrace) do
    raise ArgumentError, "a cluster is named by an atom, got: #{inspect(name)}"
  end

  @doc "Returns the table of members, options and subscribers."
  @spec members_of(atom) :: :ets.table()
  def members_of(name), do: :ets.lookup_element(name, :members, 2)

  @doc "Returns the table of groups."
  @spec groups_of(atom) :: :ets.table()
  def groups_of(name), do: read(name, fn -> :ets.lookup_element(name, :groups, 2) end)

  @doc "Returns the table of data on which the group agreed."
  @spec agreed_of(atom) :: :ets.table()
  def agreed_of(name), do: read(name, fn -> :ets.lookup_element(name, :agreed, 2) end)

  @doc "Returns the leader and its term, as far as this node knows."
  @spec leader(atom) :: {node | nil, term :: non_neg_integer}
  def leader(name) do
    case read(name, fn -> :ets.lookup(name, :leader) end) do
      [{:leader, node, term}] -> {node, term}
      [] -> {nil, 0}
    end
  end

  @doc "Returns how far this node's part in the group is, which decides whether the next node may be restarted; `nil` without a group."
  @spec readiness(Tiebeam.name()) :: :founding | :alone | :joining | :ready | nil
  def readiness(name) do
    case read(name, fn -> :ets.lookup(name, :readiness) end) do
      # A node that dials others and reaches none, or cannot look for them, need not be the first one: its cookie, certificate or network may
      # be wrong. Nobody finds a node without a name.
      [{:readiness, :alone}] ->
        if misses_others?(name) or blind?(name) or not Node.alive?(), do: :founding, else: :alone

      [{:readiness, readiness}] ->
        readiness

      [] ->
        nil
    end
  end

  defp misses_others?(name) do
    case :ets.lookup(name, :missed) do
      [{:missed, at}] -> Native.now() - at < @missing
      [] -> false
    end
  end

  # A discovery that crashed leaves its row.
  defp blind?(name) do
    blind = :ets.select(members_of(name), [{{{:blind, :"$1"}}, [], [:"$1"]}])
    Enum.any?(blind, &Process.alive?/1)
  end

  @doc "Notes that this node did not reach another one that seems to run."
  @spec put_missed(Tiebeam.name()) :: boolean
  def put_missed(name), do: served(false, fn -> :ets.insert(name, {:missed, Native.now()}) end)

  @doc "Notes whether the caller, a discovery, has no answer, so that there may be nodes that this one does not know."
  @spec put_blind(Tiebeam.name(), boolean) :: boolean
  def put_blind(name, blind?) do
    row = {{:blind, self()}}
    change = if blind?, do: &:ets.insert(&1, row), else: &:ets.delete_object(&1, row)
    served(false, fn -> change.(members_of(name)) end)
  end

  @doc "Returns the term in which this node leads, and the end of its lease by `Tiebeam.Native.now/0`; `nil` if it does not lead."
  @spec lease(atom) :: {term :: pos_integer, until :: integer} | nil
  def lease(name) do
    case read(name, fn -> :ets.lookup(name, :lease) end) do
      [{:lease, term, until}] -> {term, until}
      [] -> nil
    end
  end

  defp read(name, read) when is_atom(name) do
    read.()
  rescue
    ArgumentError -> no_cluster!(name, __STACKTRACE__)
  end

  defp read(name, _read), do: no_cluster!(name, [])
end
