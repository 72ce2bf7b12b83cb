@echo ConnServer does not run on Windows itself; run it in WSL: https://learn.microsoft.com/windows/wsl/install 1>&2
@exit /b 1
