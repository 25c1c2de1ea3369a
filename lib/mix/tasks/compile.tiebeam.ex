defmodule Mix.Tasks.Compile.Tiebeam do
  @shortdoc "Builds the project's Rust services"

  @moduledoc """
  Builds the project's [Rust services](services.md) with Cargo.

      def project do
        [
          compilers: [:tiebeam] ++ Mix.compilers(),
          tiebeam_services: [:billing, search: [cargo_args: ["--features", "simd"]]]
        ]
      end

  Each Mix environment runs its own build, from `_build`. A copy in `priv/native` is for releases.
  A service that runs in this VM is restarted if it was started from another build. All services,
  also those of dependencies, share the target directory `_build/cargo`, unless Cargo is configured
  with another. Services from different workspaces build their common dependencies once, unless
  their own crates have the same names.

  Cargo runs in the crate's directory, with your environment and its usual configuration files. So
  `RUSTFLAGS`, compiler wrappers and caches such as sccache apply as they do without Mix.

  A build of a service or of the NIF matches the content of its sources, or it fails. Cargo misses a
  file that tar or `rsync -a` has replaced by an older one, so Mix cleans that crate. It also cleans
  a path dependency that Cargo has built without Mix in the same directory.

  On macOS 27, `mis-aligned LINKEDIT`, or `can't find crate` for a procedural macro, means that
  Rust has damaged a library by stripping it. That can happen in your own Cargo workspace, or if
  you set `RUSTFLAGS`. Use Rust 1.98 or later, or add `-C strip=none` to `RUSTFLAGS`.

  ## Options of a service

  - `:path` - the directory of the crate. Default: `"native/<name>"`.
  - `:profile` - the Cargo profile. Default: `"release"` if `Mix.env/0` is `:prod`, as it is by
    default for a dependency, else `"dev"`. An optimized build takes minutes: for a debug build of
    a dependency's services, write `{:geo, path: "../geo", env: :dev}`.
  - `:cargo_args` - further arguments for `cargo build`. Only these can turn off the
    [overflow checks](services.md#release) of all dependencies:
    `["--config", ~S(profile.release.package."*".overflow-checks=false)]`. Default: `[]`.
  - `:prebuilt` - the `:url` and the `:targets` of a library's
    [prebuilt executables](services.md#ship-a-library). Default: none.

  ## Other platforms, and shared libraries

  `CARGO_BUILD_TARGET`, or a Nerves target, builds services and Tiebeam's NIF for another platform.
  Mix cannot run such an executable to learn its functions, so first run `mix tiebeam.contract`, and
  commit the `contract.config` that it writes. To build the executable elsewhere, remove the crate
  from `:tiebeam_services` and pass `executable:` to `use Tiebeam.RustService`.

  Shared libraries are shipped if they are beside the executable, or if a build script links them
  from the project or from Cargo's target or build directory. System libraries must be installed on
  the target. On macOS, or to start the executable by itself, link it with the rpath `@loader_path`
  or `$ORIGIN`.

  ## Prebuilt files

  A library from Hex can have prebuilt executables. `mix compile` downloads the executable for its
  target, and verifies the file's SHA-256. Mix builds from source instead, and says why, for a git
  dependency, for a package without its checksum file, for other targets, and for a glibc older
  than the executable needs.

  Tiebeam's Hex package, which is not published yet, likewise downloads a prebuilt NIF for Linux
  (musl, or glibc 2.30 or later) or macOS, on x86-64 or ARM64. Two variables apply to both kinds
  of file. After changing either, recompile the package, as in `mix deps.compile tiebeam --force`.

  - `TIEBEAM_NIF_FROM` - the directory or URL that holds the prebuilt files. A user and password
    in the URL go only to that host and port, even after a redirect.
  - `TIEBEAM_BUILD=1` - builds from source instead of using a prebuilt file.

  Files are cached in `$XDG_CACHE_HOME/tiebeam`, by default `~/.cache/tiebeam`, or
  `~/Library/Caches/tiebeam` on macOS. A download is retried three times, unless the server
  refuses it or has an invalid certificate. Downloads use `HTTPS_PROXY`, `HTTP_PROXY` and
  `NO_PROXY`, which may be `*`. They trust the CAs in `SSL_CERT_FILE`, and the CAs of the system
  or of `HEX_CACERTS_PATH`.

  ## Tiebeam's NIF

  [Deploying](deploying.md#building-the-nif) has the lines that a Debian-based image needs to
  build the NIF. On Alpine, copy from `rust:1.91-alpine` instead, and add
  `RUN apk add --no-cache build-base`. The final image needs `libgcc`. A `path:` dependency must
  be inside the Docker build context, and copied before `mix deps.get`.

  Once the NIF and the services are built, Mix tasks need neither Rust nor write access. Rust is
  needed again if the content of their sources or the platform changes, and whenever Mix compiles
  a package from scratch: after `mix deps.compile --force`, with a new `MIX_ENV`, or with another
  version of OTP or Elixir. Cargo then reuses its earlier build, except for a NIF that does not
  load on this system.

  `mix compile` restores a NIF that was deleted from `_build`. A Hex dependency, or a git dependency
  with another build path, needs `mix deps.compile tiebeam --force` for that.

  To use a NIF that was built elsewhere, set `TIEBEAM_NIF` to its path, and run
  `mix deps.compile tiebeam --force`. One build works on OTP 25 and later. A rebar3 project can
  depend on the package through the rebar_mix plugin.

  Tiebeam refuses to load a NIF that was built from other Rust sources than the dependency has. Run
  `cargo clean` before you rebuild the file for `TIEBEAM_NIF`.

  To patch the NIF, edit the dependency, and set `TIEBEAM_BUILD=1` if it is from Hex. Or build
  your own copy with `cargo build --release` in `native/tiebeam_nif`, and with
  `TIEBEAM_NIF_DIGEST` set to the digest that the error names. The next version with other sources
  refuses it again.

  ## Skipping the NIF

  The NIF is skipped if every project that depends on Tiebeam has
  [`tiebeam_nif: false`](configuration.md#the-nif), so a library can skip the NIF for its users. The
  root project's `true` or `false` overrides its dependencies. A script gets the NIF if it lists
  `:tiebeam` in `Mix.install/2`.

  The setting must not depend on `Mix.env/0`. After changing it, run
  `mix deps.compile tiebeam --force`.

  ## Command line options

  - `--warnings-as-errors` - fails if the project's Rust code has warnings.
  """

  use Mix.Task.Compiler

  alias Mix.Tiebeam.{Build, Dependency, Diagnostics, Origin, Release}
  alias Tiebeam.RustService.Server

  @recursive true

  @impl true
  def run(args) do
    # At an umbrella's root, `recompile` only re-enables the compilers of the root project.
    Mix.Task.reenable("compile.tiebeam")

    services = Build.services()
    Build.prune(services)
    # Cargo reads every manifest of a workspace, so all are updated before the first build.
    for service <- services,
        match?({:source, _cause}, Origin.of(service)),
        do: Dependency.sync(service.crate)

    {statuses, diagnostics} = services |> Enum.map(&Build.run/1) |> Enum.unzip()
    diagnostics = diagnostics |> Enum.concat() |> Enum.uniq()
    Diagnostics.print(diagnostics)

    cond do
      :error in statuses ->
        {:error, diagnostics}

      diagnostics != [] and "--warnings-as-errors" in args ->
        Mix.shell().error("Compilation failed due to Rust warnings and --warnings-as-errors")
        {:error, diagnostics}

      true ->
        if :ok in statuses, do: refresh_libraries(services)
        Release.stage(services)
        running = Server.running(Mix.Project.config()[:app])
        restarts = Enum.map(running, &Build.restart_outdated/1)
        {if(:ok in (statuses ++ restarts), do: :ok, else: :noop), diagnostics}
    end
  end

  # In a shared target directory, one service's build can replace an earlier service's library.
  defp refresh_libraries(services) do
    for service <- Enum.drop(services, -1),
        length(Build.files(service)) > 1,
        do: Build.run(service)
  end

  @impl true
  def manifests, do: Enum.map(Build.services(), &Build.manifest_path/1)

  # Older versions of Elixir lack this callback.
  if {:diagnostics, 0} in Mix.Task.Compiler.behaviour_info(:callbacks), do: @impl(true)
  @doc false
  def diagnostics, do: Build.services() |> Enum.flat_map(&Build.diagnostics/1) |> Enum.uniq()

  @impl true
  def clean do
    Release.clean()
    Build.prune([])
  end
end
