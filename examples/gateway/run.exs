# Calls devices by name and follows their presence. It also plays the devices, over TCP.

[a, b] = [:"a@127.0.0.1", :"b@127.0.0.1"]
{:ok, _} = Tiebeam.start_link(name: Fleet, join: [a, b])

defmodule Presence do
  # Applies the next change of a name to the number of devices per customer.
  def await(online) do
    receive do
      {:tiebeam, Fleet, {:registered, :devices, name, pid, customer}} ->
        report(add(online, customer, 1), "#{name} is online on #{node(pid)}")

      {:tiebeam, Fleet, {:replaced, :devices, name, pid, customer, _previous, last}} ->
        report(online |> add(last, -1) |> add(customer, 1), "#{name} moved to #{node(pid)}")

      {:tiebeam, Fleet, {:unregistered, :devices, name, _pid, _reason, last}} ->
        report(add(online, last, -1), "#{name} is offline")

      {:tiebeam, Fleet, _other} ->
        await(online)
    end
  end

  defp add(online, customer, change), do: Map.update(online, customer, change, &(&1 + change))

  defp report(online, text) do
    IO.puts("presence:  #{text}, #{inspect(online)}")
    online
  end
end

defmodule Device do
  def connect(gateway, customer, name) do
    port = :erpc.call(gateway, :gateway, :port, [])
    {:ok, socket} = :gen_tcp.connect(~c"127.0.0.1", port, [:binary, packet: :line, active: false])
    :ok = :gen_tcp.send(socket, "#{customer} #{name}\n")
    socket
  end

  def read(socket), do: with({:ok, line} <- :gen_tcp.recv(socket, 0), do: String.trim(line))
end

command = fn name, text ->
  device = Tiebeam.Registry.whereis(Fleet, name, scope: :devices)
  Task.async(GenServer, :call, [device, text, 30_000])
end

:ok = Tiebeam.Registry.subscribe(Fleet, scope: :devices, last_metadata: true)

meter = Device.connect(a, "acme", "meter")
online = Presence.await(%{})
valve = Device.connect(a, "acme", "valve")
online = Presence.await(online)

# The meter reconnects to the other gateway while its first connection is still open.
{stale, meter} = {meter, Device.connect(b, "acme", "meter")}
online = Presence.await(online)
IO.puts("reconnect: the old connection gets #{inspect(Device.read(stale))}")

:ok = Tiebeam.Group.publish(Fleet, "acme", "update at noon", scope: :devices)
IO.puts("broadcast: #{inspect(Enum.map([meter, valve], &Device.read/1))}")

# Gateway b gets SIGTERM while the meter works on a command.
reading = command.("meter", "read")
"command read" = Device.read(meter)
{_, 0} = System.shell("kill -TERM #{:erpc.call(b, :os, :getpid, [])}")
Process.sleep(500)
:ok = :gen_tcp.send(meter, "42 kWh\n")
IO.puts("stop:      the command in flight returns #{inspect(Task.await(reading, 30_000))}")
Presence.await(online)
