#!/usr/bin/env bash
# Downloads packages from conda-forge, with micromamba or else with py-rattler. Source this file after env.sh.

CONDA_SECONDS_MAX=300

# Prints the tool that conda_fetch uses. Fails if there is none.
conda_tool() {
    if command -v micromamba >/dev/null; then
        echo micromamba
    elif python3 -c 'import ensurepip, venv' 2>/dev/null; then
        echo py-rattler
    else
        return 1
    fi
}

# conda_fetch FOLDER PACKAGES: verifies each package's checksum, and unpacks it somewhere below FOLDER, in a directory
# whose name begins with NAME-VERSION. PACKAGES has one line per package: its SHA-256 and its path in the channel.
conda_fetch() {
    local tool
    tool="$(conda_tool)" && "conda_fetch_with_$tool" "$@"
}

conda_fetch_with_micromamba() {
    local specs sha256 path
    # linux-64/NAME-VERSION-BUILD.conda is requested as NAME=VERSION=BUILD.
    mapfile -t specs < <(sed -E 's|.*/(.*)-([^-]*)-([^-]*)\.conda|\1=\2=\3|' <<<"$2")
    CONDA_PKGS_DIRS="$1" timeout "$CONDA_SECONDS_MAX" \
        micromamba create --yes --quiet --prefix "$1/unused" --download-only \
        --override-channels --channel conda-forge --no-deps "${specs[@]}" </dev/null || return
    while read -r sha256 path; do
        find "$1" -name "$(basename "$path")" -printf "$sha256  %p\n" | sha256sum --check --quiet || return
    done <<<"$2"
}

conda_fetch_with_py-rattler() {
    python3 -m venv "$1/venv" || return
    timeout "$CONDA_SECONDS_MAX" "$1/venv/bin/pip" install --quiet --no-deps --only-binary :all: --requirement /dev/stdin \
        <<<"py-rattler==0.28.0 --hash=sha256:4f4ab1d34d5394e7ce130a86e59009c95ace4f5757d9c3af04de1351bcea47eb" || return
    timeout "$CONDA_SECONDS_MAX" "$1/venv/bin/python" "$ACCORD_ROOT/scripts/conda.py" "$1" <<<"$2"
}
