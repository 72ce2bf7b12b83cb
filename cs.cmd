@echo off
rem Runs cs-cluster from this clone: .\cs.cmd new gems    .\cs.cmd up cluster.toml    .\cs.cmd status
rem The first call installs everything into .venv. This script only finds a Python that can run scripts\installer.
setlocal EnableExtensions DisableDelayedExpansion
call :find_python
if errorlevel 1 exit /b 1
rem The jump to a missing label ends this script, but not this line. Otherwise Ctrl+C would ask "Terminate batch job?".
endlocal & goto :missing 2>nul || title %COMSPEC% & %candidate% "%clone%scripts\installer" cs.cmd %*

:find_python
set "clone=%~dp0"
set candidate="%clone%.venv\Scripts\python.exe"
set probe=-S -c "import sys; sys.exit(sys.version_info < (3, 9))"
if exist %candidate% %candidate% %probe% <nul >nul 2>&1 && exit /b 0
if not defined PYTHON goto :search_path
set candidate="%PYTHON:"=%"
call %candidate% %probe% <nul >nul 2>&1 && exit /b 0
:search_path
rem A name on the PATH may only advertise the Microsoft Store, or be a batch file, which needs `call` and no quotes.
for %%n in (py python python3 python3.15) do (
  set candidate=%%n
  call %%n %probe% <nul >nul 2>&1 && exit /b 0
)
>&2 echo cs: found no suitable Python; install Python 3.15 from python.org, or set PYTHON to its path
exit /b 1
