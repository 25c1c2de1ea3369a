defmodule Tiebeam.Status.Text do
  @moduledoc false
  # Formats the status for a terminal.

  @mebibyte 1024 * 1024

  # Maximum number of rows of failing work. All are counted.
  @max_failing 10

  @doc "`reason` is why singletons cannot run, and `log` has the log indexes that are known."
  @spec format(map, reason :: String.t() | nil, log :: %{node => integer | nil}) :: iodata
  def format(%{cluster: cluster} = status, reason, log) do
    summary = [
      ["node", status.node],
      ["health", troubles(cluster.health.troubles)],
      ["ready", first_line(status.waits) || "ok"],
      ["singletons", reason && "cannot run: #{reason}"],
      ["work", if(cluster.failing.count > 0, do: "#{cluster.failing.count} failing")],
      ["work", if(cluster.unowned.count > 0, do: "#{cluster.unowned.count} without an owner")],
      ["outbox", outbox(cluster.outbox)],
      ["leader", cluster.store && (cluster.leader || "none")],
      ["voters", cluster.store && quorum(cluster.quorum)],
      ["zones", zones(cluster.quorum[:majority_zone])],
      ["witness", witness(cluster[:witness])],
      ["store", store(cluster.store)]
    ]

    # A voter that was lost before this node started is no member.
    voters = if cluster.quorum, do: cluster.quorum.voters, else: []
    unlisted = voters -- Enum.map(cluster.members, & &1.node)

    members =
      Enum.map(cluster.members, &[&1.node, &1.status, &1.role, &1.zone, log[&1.node]]) ++
        Enum.map(unlisted, &[&1, :unknown, :voter, nil, nil])

    singletons = Enum.map(cluster.singletons.list, &[&1.name, &1.state, &1.node, &1.token])

    unowned = Enum.map(cluster.unowned.list, &[&1.name, &1.kind, &1.partitions, &1.children])

    failing =
      for row <- Enum.take(cluster.failing.list, @max_failing),
          do: [row.name, row.kind, failing_id(row), row.node, row.failures, headline(row.reason)]

    machines =
      for machine <- cluster.state_machines.list do
        error = machine.failure || machine.error
        progress = [machine.revision, machine.bytes, machine.lag, machine.reloads]
        [machine.name | progress] ++ [error && headline(error)]
      end

    [
      table(Enum.reject(summary, &(nil in &1))),
      Enum.map(status.problems, &problem/1),
      section(~w(NODE STATUS ROLE ZONE LOG), members),
      section(~w(SINGLETON STATE NODE TOKEN), singletons),
      section(["STATE MACHINE" | ~w(REVISION BYTES LAG RELOADS)] ++ ["LAST ERROR"], machines),
      section(["WITHOUT AN OWNER" | ~w(KIND PARTITIONS)] ++ ["STORED CHILDREN"], unowned),
      section(~w(FAILING KIND ID NODE FAILURES REASON), failing)
    ]
  end

  @doc "Formats the advice to run `command`, which forces a new Raft group."
  @spec recovery(String.t() | nil) :: iodata
  def recovery(nil), do: []

  def recovery(command) do
    """

    If the voters are lost for good, read "Lost quorum" in the Recovery guide, and then run:
    IO.inspect(#{command})
    """
  end

  # `tiebeam status` has the same layout.
  defp problem(problem) do
    details =
      for %{subject: subject, reason: reason} <- problem.details,
          do: if(reason, do: "#{subject}: #{reason}", else: subject)

    lines = for line <- details ++ problem.advice, do: ["  ", cell(line), "\n"]
    ["\n#{problem.severity}: #{problem.title}\n" | lines]
  end

  defp failing_id(%{id: nil, partitions: count}), do: "#{count} partitions"
  defp failing_id(row), do: row.id

  defp section(_heads, []), do: []
  defp section(heads, rows), do: ["\n", table([heads | rows])]

  # The first sentence. An exception's banner follows a line such as "an exception was raised:".
  defp headline(reason),
    do: reason |> String.split("** ") |> List.last() |> String.split(["\n", ". "]) |> hd()

  defp troubles([]), do: "ok"
  defp troubles(troubles), do: Enum.map_join(troubles, "; and ", &first_line/1)

  defp first_line(text), do: text && hd(String.split(text, "\n"))

  defp quorum(nil), do: "unknown to this node"

  defp quorum(%{voters: voters, alive: alive, needed: needed}),
    do: "#{alive} of #{length(voters)} alive, #{needed} needed"

  defp outbox(%{messages: 0, dropped: 0}), do: nil
  defp outbox(outbox), do: "#{outbox.messages} waiting, #{outbox.dropped} dropped"

  defp zones(nil), do: nil
  defp zones(zone), do: "#{zone} holds a majority of the voters"

  defp witness(nil), do: nil
  defp witness(%{state: state, error: nil}), do: state
  defp witness(%{state: state, error: error}), do: "#{state}: #{error}"

  defp store(nil), do: nil

  defp store(%{bytes: bytes, limit: limit}),
    do: "#{Float.round(bytes / @mebibyte, 1)} of #{div(limit, @mebibyte)} MiB"

  defp table(rows) do
    rows = for row <- rows, do: Enum.map(row, &cell/1)

    widths =
      Enum.zip_with(rows, fn column -> column |> Enum.map(&String.length/1) |> Enum.max() end)

    for row <- rows do
      cells = Enum.zip_with(row, widths, &String.pad_trailing/2)
      [cells |> Enum.join("  ") |> String.trim_trailing(), "\n"]
    end
  end

  # Names come from the application, and must not control the terminal.
  defp cell(nil), do: "-"
  defp cell(value), do: String.replace(to_string(value), ~r/[\x00-\x1F\x7F]/, " ")
end
