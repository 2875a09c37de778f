"""The commands `import` and `crontab`. They may also change the configuration of this machine."""
