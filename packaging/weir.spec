# Packages the tree that build.sh has staged. It uses no distribution's macros, because it is built on any system and installed on all.

# The formats that every rpm since RHEL 7 reads, also in FIPS mode.
%global _rpmformat 4
%global _binary_payload w6.gzdio
%global _binary_filedigest_algorithm 8
# The binary is already stripped, and the man pages are compressed.
%global __os_install_post %{nil}
%global debug_package %{nil}
%global _build_id_links none

Name: weir
Version: %{weir_version}
Release: 1
Summary: Kafka broker with bounded memory, and its tools
License: Apache-2.0
Requires(pre): /usr/bin/getent /usr/sbin/groupadd /usr/sbin/useradd

%description
A Kafka broker whose memory is limited by one setting, command-line clients,
and a tool that diagnoses the memory of JVM brokers.

%install
cp -a "%{weir_tree}/." "%{buildroot}"
cd "%{buildroot}"
mv usr/etc etc
mv usr/share/zsh/vendor-completions usr/share/zsh/site-functions
# Unlike the documentation, this directory is also installed with --excludedocs.
mkdir -p usr/share/licenses/weir
mv usr/share/doc/weir/LICENSE usr/share/doc/weir/THIRD-PARTY-NOTICES.txt usr/share/licenses/weir

%pre
# This is the user of weir.sysusers. That file is not yet installed, and a system need not have systemd.
getent group weir >/dev/null || groupadd --system weir
getent passwd weir >/dev/null ||
  useradd --system --gid weir --home-dir /var/lib/weir --no-create-home --shell /sbin/nologin --comment "weir broker" weir

%post
# Installing or upgrading neither starts nor restarts a broker: the operator chooses that moment.
if [ -d /run/systemd/system ]; then systemctl daemon-reload || :; fi

%preun
# The argument is 0 for a removal, and 1 for an upgrade.
if [ "$1" -eq 0 ] && command -v systemctl >/dev/null; then
  systemctl --no-reload --quiet disable weir.service || :
  if [ -d /run/systemd/system ]; then systemctl stop weir.service || :; fi
fi

%postun
if [ -d /run/systemd/system ]; then systemctl daemon-reload || :; fi

%files
%defattr(-,root,root,-)
%dir /etc/weir
%attr(0640,root,weir) %config(noreplace) /etc/weir/server.properties
/usr/bin/weir
/usr/lib/systemd/system/weir.service
/usr/lib/sysusers.d/weir.conf
/usr/share/bash-completion/completions/weir
/usr/share/fish/vendor_completions.d/weir.fish
/usr/share/zsh/site-functions/_weir
/usr/share/weir
%doc /usr/share/man/man1/*
%doc /usr/share/doc/weir
%license /usr/share/licenses/weir
