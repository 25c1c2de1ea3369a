defmodule Support.ExternalClients do
  @moduledoc "Locates other implementations of Erlang distribution."

  @doc "Returns the path of `erl_call` of erl_interface, or `nil`."
  def erl_call do
    paths = Path.wildcard(Path.join(:code.root_dir(), "lib/erl_interface-*/bin/erl_call"))
    System.find_executable("erl_call") || List.first(paths)
  end

  @doc """
  Returns the path of the JInterface library; `nil` without it, or without `javac`.
  `JINTERFACE_JAR` names another library.
  """
  def jinterface do
    paths =
      Path.wildcard(Path.join(:code.root_dir(), "lib/jinterface-*/priv/OtpErlang.jar")) ++
        ["/usr/share/java/OtpErlang.jar"]

    jar = System.get_env("JINTERFACE_JAR") || Enum.find(paths, &File.exists?/1)
    if System.find_executable("javac"), do: jar
  end

  @doc "Returns the reason for skipping the tests of a missing tool."
  def skip_reason(nil, tool, where), do: "#{tool} is not installed (#{where})"
  def skip_reason(_path, _tool, _where), do: nil
end
