fencelock sql postgresql | psql -1 -v ON_ERROR_STOP=1 "$DATABASE_URL"
