from django.db import migrations, models


class Migration(migrations.Migration):
    operations = [
        migrations.CreateModel("Order", [
            ("id", models.BigAutoField(primary_key=True)),
            ("item", models.TextField()),
            ("placed", models.DateTimeField(auto_now_add=True)),
        ]),
    ]
