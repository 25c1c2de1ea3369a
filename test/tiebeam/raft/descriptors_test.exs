defmodule Tiebeam.Raft.DescriptorsTest do
  use Support.NodeCase

  alias Support.{Beam, BeamMember, Net}

  @moduletag :extended

  test "a voter without file descriptors keeps writing, and compacts its log later" do
    {name, directory} = {Net.name("voter"), Support.Scratch.dir()}
    wrapper = ["sh", "-c", ~s(ulimit -n 128 && exec "$@"), "sh"]
    peer = BeamMember.start(name, voters: [name], data_dir: directory, wrapper: wrapper)

    code = """
    # As in a release, no code is loaded on demand.
    Application.load(:tiebeam)
    :code.ensure_modules_loaded(Application.spec(:tiebeam, :modules))

    put = fn _ -> {:ok, _} = Tiebeam.KV.put(cluster, "cart", value, timeout: 60_000) end
    put.(0)
    File.stat!(log)
    files = for _ <- 1..128, {:ok, file} <- [:file.open(log, [:read, :raw])], do: file
    Enum.each(1..100, put)
    %{inode: inode} = File.stat!(log)
    Enum.each(files, &:file.close/1)
    inode
    """

    {log, value} = {Path.join(directory, "leadership.log"), String.duplicate("x", 60_000)}

    {inode, _binding} =
      Beam.on(peer, Code, :eval_string, [
        code,
        [cluster: BeamMember.cluster(), log: log, value: value]
      ])

    assert {:ok, _revision} = Beam.on(peer, Tiebeam.KV, :put, [BeamMember.cluster(), "cart", ""])
    assert File.stat!(log).inode != inode
  end
end
