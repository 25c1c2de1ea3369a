defmodule Mix.Tiebeam.Target do
  @moduledoc false
  # The platform that the NIF and services are built for: this VM's, unless `CARGO_BUILD_TARGET`
  # or the variables of Nerves name another one.

  @doc "Returns the properties that decide which prebuilt file the platform can use."
  def system do
    %{
      target: requested() || host(),
      nif: to_string(:erlang.system_info(:nif_version)),
      glibc: unless(cross?(), do: glibc())
    }
  end

  @doc "Returns whether the build is for another platform than this VM's."
  def cross?, do: requested() not in [nil, host()]

  @doc "Returns the variables that make Cargo use the toolchain of Nerves."
  def cargo_env do
    if target = variable("NERVES_SDK_SYSROOT") && requested() do
      linker = "CARGO_TARGET_#{String.upcase(String.replace(target, ["-", "."], "_"))}_LINKER"

      for {name, value} <- [{"CARGO_BUILD_TARGET", target}, {linker, variable("CC")}],
          value != nil and variable(name) == nil,
          do: {to_charlist(name), to_charlist(value)}
    else
      []
    end
  end

  @doc "Returns the Rust target triple that the environment asks for, or `nil`."
  def requested, do: variable("CARGO_BUILD_TARGET") || nerves()

  defp nerves do
    [arch, os, abi] = Enum.map(~w(TARGET_ARCH TARGET_OS TARGET_ABI), &variable/1)

    if variable("NERVES_SDK_SYSROOT") && arch && os && abi,
      do: "#{cpu(arch, variable("TARGET_CPU"))}-unknown-#{os}-#{abi}"
  end

  defp cpu("arm", "cortex" <> _model), do: "armv7"
  defp cpu("arm", "arm9" <> _model), do: "armv5te"
  defp cpu("riscv64", _model), do: "riscv64gc"
  defp cpu(arch, _model), do: arch

  defp host, do: from_architecture(to_string(:erlang.system_info(:system_architecture)))

  @doc "Returns the Rust target triple for a VM's architecture, or `nil` if it is unknown."
  def from_architecture(architecture) do
    cpus = %{
      "x86_64" => "x86_64",
      "amd64" => "x86_64",
      "aarch64" => "aarch64",
      "arm64" => "aarch64"
    }

    with [_, cpu, system] <-
           Regex.run(~r/^([^-]+)-.*?(linux-gnu|linux-musl|apple-darwin)[\d.]*$/, architecture),
         cpu when cpu != nil <- cpus[cpu] do
      if system == "apple-darwin", do: "#{cpu}-apple-darwin", else: "#{cpu}-unknown-#{system}"
    else
      _ -> nil
    end
  end

  # Returns `[major, minor]`, or `nil` on systems with another C library.
  defp glibc do
    with path when path != nil <- System.find_executable("getconf"),
         {text, 0} <- System.cmd(path, ["GNU_LIBC_VERSION"], stderr_to_stdout: true),
         [_, major, minor] <- Regex.run(~r/^glibc (\d+)\.(\d+)/, text) do
      [String.to_integer(major), String.to_integer(minor)]
    else
      _unknown -> nil
    end
  end

  defp variable(name), do: with("" <- System.get_env(name), do: nil)
end
