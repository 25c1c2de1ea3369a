# global: U is killed at each message of the join protocol. A BEAM U, the reference, and a Rust U
# run in parallel.
#
# P and Q are BEAM nodes that outlive many instances of U. In one scenario U joins both, and in
# the other P joins Q through U. U's name sorts before or after theirs, which determines the lock
# order and the loser of a name conflict.
#
# The killer sees a message shortly after it is sent, so a few more may follow, and even an
# all-BEAM cluster has no single final state. Both clusters must reach one of the observed states
# listed below. README.md has their frequencies.
u_joins = [
  p: [
    received: [
      :init_connect,
      :init_connect_ack,
      :set_lock,
      :lock_set,
      :exchange,
      :resolved,
      :del_lock
    ]
  ],
  p: [sent: [:init_connect, :init_connect_ack, :lock_set, :exchange, :resolved]],
  q: [received: [:in_sync], sent: [:in_sync]]
]

p_joins = [
  p: [received: [:init_connect, :init_connect_ack, :lock_set, :exchange, :resolved]],
  p: [
    sent: [
      :init_connect,
      :init_connect_ack,
      :set_lock,
      :lock_set,
      :exchange,
      :resolved,
      :del_lock
    ]
  ],
  q: [received: [:set_lock, :new_nodes, :del_lock]]
]

defmodule Conformance.KillMatrixTest.Outcome do
  @moduledoc """
  The final states of P and Q: `:together`, `:apart`, or connected while only one knows the other.
  P and U registered the same name. `{outcome, :lost}` means that P lost it, and
  `{outcome, :lost_on_q}` that only Q recorded the loss.
  """

  @connected [p: {[:q], [:q], [:of_p, :of_q, :same]}, q: {[:p], [:p], [:of_p, :of_q, :same]}]
  @states [
    together: @connected,
    apart: [p: {[], [], [:of_p, :same]}, q: {[], [], [:of_q]}],
    p_knows: [p: @connected[:p], q: {[:p], [], [:of_q]}],
    q_knows: [p: {[:q], [], [:of_p, :same]}, q: @connected[:q]]
  ]
  @owners [of_p: :p, of_q: :q, same: :p]

  # The first lock is requested 200 ms after the hellos.
  @hellos [:init_connect, :init_connect_ack]
  # These messages are sent after everything is decided.
  @final_messages [:in_sync, :new_nodes, :del_lock]

  @doc "Returns the final states observed in all-BEAM clusters, plus `:q_knows` (see README.md)."
  def known(:u_joins, :smaller, message) when message in @hellos, do: [:together]
  def known(:u_joins, :smaller, message) when message in @final_messages, do: [{:together, :lost}]
  def known(:u_joins, :smaller, _), do: [:together, {:together, :lost}]
  # P has the smaller node name, so its process keeps the name.
  def known(:u_joins, :greater, _), do: [:together]
  def known(:p_joins, _, message) when message in @hellos, do: [:apart]

  # U may die after introducing only one node to the other. OTP's protocol cannot repair that.
  def known(:p_joins, :greater, message) when message in @final_messages,
    do: [:together, :p_knows, :q_knows]

  def known(:p_joins, :greater, _), do: [:apart | known(:p_joins, :greater, :del_lock)]

  def known(:p_joins, :smaller, message) when message in @final_messages,
    do: [{:together, :lost}, {:p_knows, :lost}, {:q_knows, :lost}, {:q_knows, :lost_on_q}]

  def known(:p_joins, :smaller, _),
    do: [:apart, {:apart, :lost} | known(:p_joins, :smaller, :del_lock)]

  @doc """
  Returns the name of an outcome of `Support.FinalState.await_stable/5`, or the outcome itself if
  it has no name.
  """
  def name(outcome) do
    names =
      for {scenario, _} <- @states,
          name <- [scenario, {scenario, :lost}, {scenario, :lost_on_q}],
          do: name

    Enum.find(names, outcome, &(state(&1) == outcome))
  end

  defp state({scenario, :lost}), do: for({role, seen} <- state(scenario), do: {role, lose(seen)})
  defp state({scenario, :lost_on_q}), do: Keyword.update!(state(scenario), :q, &lose/1)

  defp state(scenario) do
    for {role, {nodes, known, names}} <- @states[scenario] do
      {role,
       %{
         nodes: nodes,
         known: known,
         names: for(name <- names, do: {name, @owners[name]}),
         locks: []
       }}
    end
  end

  defp lose(seen), do: %{seen | names: Keyword.delete(seen.names, :same)}
end

for {scenario, kill_points} <- [u_joins: u_joins, p_joins: p_joins],
    {order, prefix} <- [smaller: "a", greater: "z"] do
  defmodule Module.concat(Conformance.KillMatrixTest, Macro.camelize("#{scenario}_#{order}")) do
    use Support.NodeCase, async: true

    @moduletag :full
    alias Conformance.KillMatrixTest.Outcome
    alias Support.{Beam, FinalState, Net, OsProcess, PhaseKiller, Target}

    @scenario scenario
    @order order
    @prefix prefix
    @kill_points for {at, directions} <- kill_points,
                     {direction, messages} <- directions,
                     message <- messages,
                     do: {at, direction, message}
    @names [:of_p, :of_q, :of_u, :same]

    @tag timeout: 60_000 + FinalState.rounds() * 900_000
    test "check 63: killing U mid-join leaves no lock (#{scenario}, #{order})" do
      clusters =
        for kind <- FinalState.kinds(),
            do: {kind, for(role <- [p: "p", q: "q"], do: survivor(role))}

      for _ <- 1..FinalState.rounds(), kill_point <- @kill_points do
        # Only the test process can start nodes. The rounds then run in parallel.
        started =
          for {kind, survivors} <- clusters,
              do: {Target.start_unready(kind, prefix: @prefix), survivors}

        tasks =
          for {u, survivors} <- started,
              do: Task.async(fn -> {u.kind, round(u, survivors, kill_point)} end)

        for {kind, result} <- Task.await_many(tasks, 300_000),
            do: verify(kind, kill_point, result)
      end
    end

    defp survivor({role, prefix}), do: {role, Beam.start_peer(Net.name(prefix))}

    defp verify(kind, {at, direction, message} = kill_point, {outcome, registers?}) do
      label =
        "U is a #{kind} node, killed when #{at} has #{direction} #{message}: #{inspect(outcome, pretty: true)}"

      FinalState.print_outcome({@scenario, @order, kill_point}, kind, Outcome.name(outcome))
      assert Outcome.name(outcome) in Outcome.known(@scenario, @order, message), label
      assert registers?, "some lock cannot be had; #{label}"
    end

    defp round(u, [p: p, q: q] = survivors, {at, direction, message}) do
      {:yes, _} = Beam.on(p, :fixture, :global_register, [:of_p])
      {:yes, same} = Beam.on(p, :fixture, :global_register, [:same])
      {:yes, _} = Beam.on(q, :fixture, :global_register, [:of_q])
      Target.await_ready(u)
      if @scenario == :u_joins, do: connect(p, q), else: connect(q, u)
      for name <- [:of_u, :same], do: {:yes, _} = Target.on(u, :global_register, [name])

      killer =
        Beam.on(survivors[at], PhaseKiller, :start, [
          direction,
          message,
          u.node,
          "#{OsProcess.os_pid(u.process)}"
        ])

      Beam.on(p, :net_kernel, :connect_node, [u.node])
      assert {137, _} = OsProcess.await_exit(u.process)
      assert Beam.on(survivors[at], PhaseKiller, :killed?, [killer]) == true
      roles = %{u.node => :u, p.node => :p, q.node => :q}
      outcome = FinalState.await_stable(survivors, roles, @names)
      registers? = FinalState.can_register?(survivors)
      clear(survivors, same)
      {outcome, registers?}
    end

    defp connect(peer, other) do
      true = Beam.on(peer, :net_kernel, :connect_node, [other.node])
      eventually(fn -> other.node in FinalState.known(peer) end)
    end

    # Removes the names, so that the next U finds a clean state.
    defp clear([p: p, q: q] = survivors, same) do
      for {_, peer} <- survivors,
          name <- @names,
          do: Beam.on(peer, :fixture, :global_unregister, [name])

      Process.exit(same, :kill)

      if @scenario == :p_joins do
        Beam.on(p, :erlang, :disconnect_node, [q.node])
        for {_, peer} <- survivors, do: eventually(fn -> FinalState.known(peer) == [] end)
      end
    end
  end
end
