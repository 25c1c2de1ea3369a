defmodule Tiebeam.Command.Signals do
  @moduledoc false
  # Gives a program the default signal dispositions, and an empty signal mask.
  #
  # The VM ignores PIPE and FPE, a shell ignores INT and QUIT for a background job, and `exec`
  # preserves all that. A shell cannot reset a signal that was ignored when it started, so another
  # program does so, and then replaces itself with the command.

  alias Tiebeam.Command.Shell

  # The first argument lists the signals to ignore. Perl restores FPE as it found it, but a real
  # arithmetic fault kills a process even so.
  @perl ~S"""
  my %ignored = map { $_ => 1 } split ",", shift;
  $SIG{$_} = $ignored{$_} ? "IGNORE" : "DEFAULT" for grep { !/^(__|KILL|STOP)/ } keys %SIG;
  require POSIX;
  POSIX::sigprocmask(POSIX::SIG_SETMASK(), POSIX::SigSet->new);
  delete $ENV{PERL_BADLANG};
  exec @ARGV;
  exit 127;
  """

  @typedoc "The program that resets the signals, with its path."
  @type tool :: {:env | :perl, String.t()}

  @doc "Finds GNU `env` 8.31 or later, or else `perl`."
  @spec tool(Shell.finder()) :: tool | nil
  def tool(find \\ &Shell.find/1) do
    Enum.find_value([:env, :perl], fn name ->
      with path when path != nil <- find.("#{name}") do
        [program | arguments] = prefix({name, path}, ["TERM"])
        if Shell.succeeds?(program, arguments ++ ["/bin/sh", "-c", ":"]), do: {name, path}
      end
    end)
  end

  @doc "Returns the words to put before a command, which then ignores only these signals."
  @spec prefix(tool | nil, ignored :: [String.t()]) :: [String.t()]
  def prefix(nil, _ignored), do: []

  def prefix({:env, path}, ignored),
    do: [path, "--default-signal" | Enum.map(ignored, &"--ignore-signal=#{&1}")]

  # Without the variable, Perl would print a warning if the locale is not installed.
  def prefix({:perl, path}, ignored),
    do: [Shell.tool("env"), "PERL_BADLANG=0", path, "-e", @perl, "--", Enum.join(ignored, ",")]
end
