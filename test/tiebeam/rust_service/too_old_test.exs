defmodule Tiebeam.RustService.TooOldTest do
  use ExUnit.Case, async: true

  import Support.Eventually

  alias Mix.Tiebeam.ContractFile
  alias Support.{RustService, Scratch}
  alias Tiebeam.RustService.Contract
  alias Tiebeam.RustService.Channel.Frame

  defp script(body) do
    path = Scratch.path()
    File.write!(path, "#!/bin/sh\n" <> body)
    File.chmod!(path, 0o755)
    path
  end

  for {name, messages} <- [
        Version6: [{:version, 6, 1}, {:ready, nil}],
        Unversioned: [{:ready, nil}]
      ] do
    @messages messages
    test "the start of an old executable fails (#{name})" do
      service = Module.concat(__MODULE__, unquote(name))
      socket_path = Scratch.path()

      # The test speaks for the executable.
      executable =
        script("""
        [ "$1" = --contract ] && exec '#{RustService.executable()}' --contract
        echo "$TIEBEAM_CHANNEL" > '#{socket_path}'
        exec sleep 600
        """)

      RustService.define(service, executable: executable)

      start =
        Task.async(fn ->
          Process.flag(:trap_exit, true)
          service.start_link([])
        end)

      eventually(fn -> File.exists?(socket_path) and File.read!(socket_path) =~ "\n" end)
      address = {:local, String.trim(File.read!(socket_path))}
      {:ok, socket} = :gen_tcp.connect(address, 0, [:binary, packet: 4])
      frames = for message <- @messages, do: elem(Frame.encode(:control, 0, message), 0)
      :ok = :gen_tcp.send(socket, frames)

      assert {:error, {:start_failed, message}} = Task.await(start, 60_000)
      assert message =~ "built with an older Tiebeam; rebuild it"
    end
  end

  test "an old contract is refused, from an executable and from a file" do
    current = Contract.read!(RustService.executable())
    without_handles = Enum.map(current.functions, &Map.delete(&1, :handles))

    for contract <- [%{current | version: 1}, %{current | functions: without_handles}] do
      output = Scratch.path()
      File.write!(output, "\x1Etiebeam contract #{percent_encode(contract)}\n")
      assert {:error, message} = Contract.read(script("cat '#{output}'"))
      assert message =~ "rebuild it"

      file = Scratch.path()
      File.write!(file, IO.chardata_to_string(:io_lib.format("~tp.~n", [contract])))
      assert {:error, message} = ContractFile.read(file)
      assert message =~ ~r/older.*run `mix tiebeam.contract`/
    end
  end

  defp percent_encode(term), do: URI.encode(:erlang.term_to_binary(term), &URI.char_unreserved?/1)
end
