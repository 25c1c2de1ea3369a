# Loading the NIF, each time in a new VM with a copy of the application.
defmodule Tiebeam.NativeLoadingTest do
  use ExUnit.Case, async: true

  import Support.ServiceProject, only: [write: 3]

  alias Support.{Scratch, UserShell}

  @moduletag :extended

  @library "priv/native/tiebeam_nif.so"
  @rebuild "run `mix deps.compile tiebeam --force`"
  # The header of a library for macOS on ARM64.
  @foreign <<0xCF, 0xFA, 0xED, 0xFE, 0x0C, 0, 0, 1, 0::1024*8>>

  # The error goes to a file, whose encoding does not depend on the locale.
  @start """
  try do
    {:ok, _pid} = Tiebeam.start_link(name: Cluster)
    IO.write("started")
  rescue
    error in RuntimeError -> File.write!("error", error.message)
  end
  """

  setup do
    dir = Scratch.dir()
    application = Path.join(dir, "josé/tiebeam")
    File.mkdir_p!(Path.join(application, "priv/native"))
    File.cp_r!(Application.app_dir(:tiebeam, "ebin"), Path.join(application, "ebin"))
    File.cp!(Application.app_dir(:tiebeam, @library), Path.join(application, @library))
    %{dir: dir, library: Path.join(application, @library)}
  end

  # `+fnl` is the default without a UTF-8 locale.
  for encoding <- ["+fnl", "+fnu"] do
    test "the NIF loads from a non-ASCII path (#{encoding})", %{dir: dir} do
      assert {output, 0} = run(dir, @start, unquote(encoding))
      assert output =~ "started"
    end

    test "a foreign NIF names its file and the remedy (#{encoding})", context do
      File.write!(context.library, @foreign)
      message = error(context.dir, unquote(encoding))
      assert message =~ "failed to load Tiebeam's NIF: "
      assert message =~ "josé/tiebeam/#{@library}"
      assert message =~ @rebuild
      refute message =~ "compiled without"
    end

    test "a missing NIF names its file (#{encoding})", context do
      File.rm!(context.library)

      assert error(context.dir, unquote(encoding)) =~
               "josé/tiebeam/#{@library}: no such file or directory"
    end
  end

  test "a release refuses a foreign NIF", %{dir: dir, library: library} do
    File.write!(library, @foreign)

    # The boot script of a release loads every module, and then runs their `@on_load`.
    write(dir, "boot.exs", """
    modules = [Tiebeam.Native, Tiebeam.Native.Loader]
    spec = [description: [], vsn: ~c"1", modules: modules, registered: [], applications: []]
    app = :io_lib.format("~p.~n", [{:application, :tiebeam, spec}])
    File.write!("lib/tiebeam/ebin/tiebeam.app", app)

    apps = [:kernel, :stdlib, :compiler, :elixir, :tiebeam]
    for app <- apps, do: Application.load(app)
    apps = for app <- apps, do: {app, Application.spec(app, :vsn)}
    release = {:release, {~c"shop", ~c"1"}, {:erts, :erlang.system_info(:version)}, apps}
    File.write!("shop.rel", :io_lib.format("~p.~n", [release]))
    {:ok, _module, _warnings} = :systools.make_script(~c"shop", [:local, :silent])
    """)

    File.rename!(Path.join(dir, "josé"), Path.join(dir, "lib"))
    UserShell.run!("elixir -pa lib/tiebeam/ebin boot.exs", dir)

    assert {output, 1} = UserShell.run("erl -noshell -mode embedded -boot shop -s init stop", dir)
    assert output =~ @rebuild
  end

  test "a reload keeps the running NIF if the new one is foreign", %{dir: dir} do
    write(dir, "next/tiebeam/#{@library}", @foreign)
    File.mkdir_p!(Path.join(dir, "next/tiebeam/ebin"))

    script = """
    {:ok, _pid} = Tiebeam.start_link(name: Cluster)
    {module, beam, file} = :code.get_object_code(Tiebeam.Native)
    true = :code.add_patha(~c"next/tiebeam/ebin")
    {:error, :on_load_failure} = :code.load_binary(module, file, beam)
    :ok = Tiebeam.Registry.register(Cluster, :cart, self())
    Logger.flush()
    """

    assert {output, 0} = run(dir, script, "+fnu")
    assert output =~ @rebuild
  end

  defp error(dir, encoding) do
    assert {_output, 0} = run(dir, @start, encoding)
    File.read!(Path.join(dir, "error"))
  end

  defp run(dir, script, encoding) do
    write(dir, "script.exs", "{:ok, _} = Application.ensure_all_started(:tiebeam)\n" <> script)
    write(dir, "run.sh", "ERL_LIBS=$PWD/josé exec elixir --erl #{encoding} script.exs")
    UserShell.run("sh run.sh", dir)
  end
end
