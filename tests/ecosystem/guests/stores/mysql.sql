CREATE USER IF NOT EXISTS root@'%';
GRANT ALL ON *.* TO root@'%';
