defmodule Support.Scratch do
  @moduledoc "Temporary files and directories, removed when the test or module finishes."

  @doc "Returns an unused path."
  def path do
    path =
      Path.join(
        System.tmp_dir!(),
        "tiebeam_#{System.pid()}_#{System.unique_integer([:positive])}"
      )

    # Retry, because an exiting node may still write there.
    ExUnit.Callbacks.on_exit(fn ->
      Support.Eventually.eventually(fn -> match?({:ok, _}, File.rm_rf(path)) end)
    end)

    path
  end

  @doc "Returns the path of a new folder."
  def dir do
    dir = path()
    File.mkdir_p!(dir)
    dir
  end

  @doc "Returns the path of a new file."
  def file(content \\ "") do
    file = path()
    File.write!(file, content)
    file
  end
end
