# Introspection requests from debugging tools.
for kind <- Support.Target.kinds() do
  defmodule Support.Target.module(Conformance.IntrospectionTest, kind) do
    use Support.Case, async: true, kind: kind

    defp info(u, pid, items), do: Target.on(u, :erlang, :process_info, [pid, items])

    test "process_info/2 returns name, queue length, links and monitors", %{u: u} do
      echo = Target.on(u, :erlang, :whereis, [:echo])
      assert info(u, echo, :registered_name) == {:registered_name, :echo}

      assert info(u, echo, [:message_queue_len, :monitors]) == [
               message_queue_len: 0,
               monitors: []
             ]

      assert Target.on(u, :erlang, :process_info, [echo])[:registered_name] == :echo

      Process.link(echo)
      Process.monitor(echo)
      [links: links, monitored_by: watchers] = info(u, echo, [:links, :monitored_by])
      assert self() in links and self() in watchers
      Process.unlink(echo)
      {:links, links} = info(u, echo, :links)
      refute self() in links
    end

    test "process_info/2 handles unnamed, dead and remote processes", %{u: u} do
      unnamed =
        Enum.find(Target.on(u, :erlang, :processes, []), &(info(u, &1, :registered_name) == []))

      assert info(u, unnamed, [:registered_name]) == [registered_name: []]
      {dead, monitor} = Node.spawn_monitor(u.node, :erlang, :node, [])
      assert_receive {:DOWN, ^monitor, :process, ^dead, _reason}
      assert info(u, dead, :links) == :undefined

      for arguments <- [
            [self(), :links],
            [unnamed, :no_such_item],
            [unnamed, [:links, 7]],
            [7, :links]
          ] do
        assert {:exception, :badarg, _stack} =
                 catch_error(:erpc.call(u.node, :erlang, :process_info, arguments))
      end
    end

    if kind == :rust do
      test "every LiveDashboard page gets a reply", %{u: u} do
        module = Phoenix.LiveDashboard.SystemInfo
        call = &:erpc.call(u.node, module, &1, &2)
        assert :erpc.call(u.node, :code, :is_loaded, [module]) == false
        assert {:error, _} = :erpc.call(u.node, :code, :load_binary, [module, ~c"file", <<>>])

        assert %{dashboard_running?: false, applications: []} =
                 call.(:capabilities_callback, [[]])

        assert %{system_info: %{banner: "Tiebeam" <> _}, system_usage: %{processes: count}} =
                 call.(:info_callback, [["HOME"], :app])

        assert %{memory: %{total: 0}, io: {0, 0}} = call.(:usage_callback, [])
        assert {[_, _], total, %{}} = call.(:processes_callback, [nil, :memory, :desc, 2, nil])
        assert count > 2 and total > 2

        assert {[row], 1, _} =
                 call.(:processes_callback, ["net_kern", :message_queue_len, :asc, 50, %{}])

        assert {:ok, info} = call.(:process_info_callback, [row[:pid]])
        assert {info[:registered_name], info[:ancestors]} == {:net_kernel, []}
        assert call.(:memory_allocators_callback, [nil]) == {[], %{}}

        for table <- [
              :applications_info_callback,
              :ets_callback,
              :ports_callback,
              :sockets_callback
            ],
            do: assert(call.(table, [nil, :name, :asc, 50]) == {[], 0})
      end
    end
  end
end
